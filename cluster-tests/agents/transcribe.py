"""Prints the words of the Opus recording on standard input: transcribe.py FOLDER.

If the folder is missing, this program only downloads Whisper into it.
"""

import subprocess
import sys
from pathlib import Path

import numpy as np
from transformers import pipeline

TASK = "automatic-speech-recognition"
DECODE = ["opusdec", "--quiet", "--float", "--rate", "16000", "-", "-"]

if Path(sys.argv[1]).exists():
    samples = np.frombuffer(subprocess.check_output(DECODE), np.float32)
    print(pipeline(TASK, sys.argv[1])(samples.copy())["text"])
else:
    pipeline(TASK, "openai/whisper-tiny").save_pretrained(sys.argv[1])
