"""Serves a real multilingual model in OpenAI's format for embeddings: embedder.py FOLDER [ADDRESS PORT].

Without an address, this program only downloads the model into the folder. The model is a plain BERT,
which NumPy computes, because PyTorch would take gigabytes.
"""

import json
import shutil
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import numpy as np
from huggingface_hub import hf_hub_download
from safetensors.numpy import load_file
from tokenizers import Tokenizer

MODEL = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2"
LAYERS = 12
HEADS = 12
TOKENS_MAX = 128


class Model:
    def __init__(self, folder: Path) -> None:
        self.weights: dict[str, np.ndarray] = load_file(folder / "model.safetensors")
        self.tokenizer = Tokenizer.from_file(str(folder / "tokenizer.json")).compile()

    def dense(self, name: str, values: np.ndarray) -> np.ndarray:
        return values @ self.weights[f"{name}.weight"].T + self.weights[f"{name}.bias"]

    def norm(self, name: str, values: np.ndarray) -> np.ndarray:
        scaled = (values - values.mean(-1, keepdims=True)) / np.sqrt(values.var(-1, keepdims=True) + 1e-12)
        return scaled * self.weights[f"{name}.LayerNorm.weight"] + self.weights[f"{name}.LayerNorm.bias"]

    def layer(self, name: str, state: np.ndarray) -> np.ndarray:
        query, key, value = (
            self.dense(f"{name}.attention.self.{part}", state).reshape(len(state), HEADS, -1).swapaxes(0, 1)
            for part in ("query", "key", "value")
        )
        scores = query @ key.swapaxes(1, 2) / query.shape[-1] ** 0.5
        shares = np.exp(scores - scores.max(-1, keepdims=True))
        mixed = (shares / shares.sum(-1, keepdims=True) @ value).swapaxes(0, 1).reshape(state.shape)
        state = self.norm(f"{name}.attention.output", state + self.dense(f"{name}.attention.output.dense", mixed))
        inner = self.dense(f"{name}.intermediate.dense", state)
        gelu = 0.5 * inner * (1 + np.tanh(0.7978846 * (inner + 0.044715 * inner * inner * inner)))
        return self.norm(f"{name}.output", state + self.dense(f"{name}.output.dense", gelu))

    def embed(self, text: str) -> tuple[list[float], int]:
        ids = list(self.tokenizer.encode(text).ids[:TOKENS_MAX])
        words, places, kinds = (
            self.weights[f"embeddings.{part}_embeddings.weight"] for part in ("word", "position", "token_type")
        )
        state = self.norm("embeddings", words[ids] + places[: len(ids)] + kinds[0])
        for number in range(LAYERS):
            state = self.layer(f"encoder.layer.{number}", state)
        return state.mean(0).tolist(), len(ids)


class Handler(BaseHTTPRequestHandler):
    model: Model

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        results = [self.model.embed(text) for text in request["input"]]
        data = [{"index": index, "embedding": vector} for index, (vector, _) in enumerate(results)]
        tokens = sum(count for _, count in results)
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({"data": data, "usage": {"prompt_tokens": tokens}}).encode())


if len(sys.argv) > 2:
    Handler.model = Model(Path(sys.argv[1]))
    HTTPServer((sys.argv[2], int(sys.argv[3])), Handler).serve_forever()
else:
    Path(sys.argv[1]).mkdir()
    for file in ("model.safetensors", "tokenizer.json"):
        shutil.copy(hf_hub_download(MODEL, file), Path(sys.argv[1]) / file)
