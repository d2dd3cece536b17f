"""Writes a GGUF file with a tiny Llama of random weights, so that tests download no model.

The model reads bytes, and writes a few words in a random order without ever ending.
"""

import random
import struct
import sys
from pathlib import Path

WIDTH = 64
WORDS = [f"▁{first}{second}" for first in "bdfklmnp" for second in ["an", "el", "it", "or"]]
TOKENS = ["<unk>", "<s>", "</s>", *(f"<0x{it:02X}>" for it in range(256)), *WORDS]
UINT, INT, FLOAT, STRING, ARRAY = 4, 5, 6, 8, 9


def encode(kind, value):
    if kind == STRING:
        return struct.pack("<Q", len(value.encode())) + value.encode()
    return struct.pack({UINT: "<I", INT: "<i", FLOAT: "<f"}[kind], value)


def setting(name, kind, value):
    if not isinstance(value, list):
        return encode(STRING, name) + encode(UINT, kind) + encode(kind, value)
    items = b"".join(encode(kind, it) for it in value)
    return encode(STRING, name) + struct.pack("<IIQ", ARRAY, kind, len(value)) + items


settings = [
    setting("general.architecture", STRING, "llama"),
    setting("llama.context_length", UINT, 2048),
    setting("llama.embedding_length", UINT, WIDTH),
    setting("llama.feed_forward_length", UINT, WIDTH),
    setting("llama.block_count", UINT, 1),
    setting("llama.attention.head_count", UINT, 1),
    setting("llama.attention.layer_norm_rms_epsilon", FLOAT, 1e-5),
    setting("tokenizer.ggml.model", STRING, "llama"),
    setting("tokenizer.ggml.tokens", STRING, TOKENS),
    setting("tokenizer.ggml.token_type", INT, [2, 3, 3] + [6] * 256 + [1] * len(WORDS)),
]
squares = ["attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down"]
tensors = {"token_embd": len(TOKENS), "output": len(TOKENS), "output_norm": 1}
tensors |= {"blk.0.attn_norm": 1, "blk.0.ffn_norm": 1} | {f"blk.0.{it}": WIDTH for it in squares}
head = b"GGUF" + struct.pack("<IQQ", 3, len(tensors), len(settings)) + b"".join(settings)
data = b""
random.seed(1)
for name, rows in tensors.items():
    head += encode(STRING, f"{name}.weight") + struct.pack("<IQQIQ", 2, WIDTH, rows, 0, len(data))
    # Only words can get a high score.
    zeros = (rows - len(WORDS)) * WIDTH if name == "output" else 0
    weights = [0] * zeros + [random.gauss(0, 5) for _ in range(rows * WIDTH - zeros)]
    data += struct.pack(f"<{len(weights)}f", *weights)
Path(sys.argv[1]).write_bytes(head + bytes(-len(head) % 32) + data)
