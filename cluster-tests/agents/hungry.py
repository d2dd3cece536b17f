"""An agent that rests until a file appears, and then needs all of its memory many times."""

import os
import sys
import time
from pathlib import Path

mebibytes, go, done = int(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3])
memory = bytearray(os.urandom(1 << 20)) * mebibytes
while not go.exists():
    time.sleep(0.2)
for _ in range(300):
    # The odd stride keeps the kernel from reading ahead.
    for page in range(mebibytes * 256):
        memory[page * 4_099 % (mebibytes * 256) * 4_096] ^= 1
done.touch()
time.sleep(3_600)
