"""Downloads Granite 4.0 (350M) into a folder, and writes granite.gguf: convert_granite.py FOLDER.

The converter of llama.cpp would need PyTorch, which is several times as large as this model.
"""

# mypy: disable-error-code="import-not-found"

import json
import sys
from collections.abc import Iterator
from pathlib import Path

import gguf
import numpy as np
from huggingface_hub import hf_hub_download
from safetensors import deserialize

MODEL = "ibm-granite/granite-4.0-350m"
REVISION = "bd8a1497065c0d6ba1ef19af6b0d2b14bacf71c2"
FILES = ["config.json", "tokenizer.json", "chat_template.jinja", "model.safetensors"]


def add_settings(writer: gguf.GGUFWriter, config: dict[str, int]) -> None:
    writer.add_context_length(config["max_position_embeddings"])
    writer.add_embedding_length(config["hidden_size"])
    writer.add_feed_forward_length(config["shared_intermediate_size"])
    writer.add_block_count(config["num_hidden_layers"])
    writer.add_head_count(config["num_attention_heads"])
    writer.add_head_count_kv(config["num_key_value_heads"])
    writer.add_layer_norm_rms_eps(config["rms_norm_eps"])
    writer.add_rope_freq_base(config["rope_theta"])
    writer.add_attention_scale(config["attention_multiplier"])
    writer.add_embedding_scale(config["embedding_multiplier"])
    writer.add_residual_scale(config["residual_multiplier"])
    writer.add_logit_scale(config["logits_scaling"])
    writer.add_bos_token_id(config["bos_token_id"])
    writer.add_eos_token_id(config["eos_token_id"])
    writer.add_add_bos_token(False)


def add_tokenizer(writer: gguf.GGUFWriter, folder: Path) -> None:
    tokenizer = json.loads((folder / "tokenizer.json").read_bytes())
    ids = tokenizer["model"]["vocab"]
    kinds = {}
    for token in tokenizer["added_tokens"]:
        ids[token["content"]] = token["id"]
        # The server leaves control tokens out of an answer, but must see <tool_call>.
        kind = gguf.TokenType.CONTROL if token["special"] else gguf.TokenType.USER_DEFINED
        kinds[token["content"]] = kind
    tokens = sorted(ids, key=ids.get)
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("dbrx")
    writer.add_token_list(tokens)
    writer.add_token_types([kinds.get(token, gguf.TokenType.NORMAL) for token in tokens])
    writer.add_token_merges([" ".join(pair) for pair in tokenizer["model"]["merges"]])
    writer.add_chat_template((folder / "chat_template.jinja").read_text(encoding="utf-8"))


def tensors(folder: Path, head_size: int) -> Iterator[tuple[str, np.ndarray]]:
    """Yields the weights under the names, and in the layout, of a Llama."""
    for name, tensor in deserialize((folder / "model.safetensors").read_bytes()):
        # A bfloat16 is the upper half of a float32.
        bits = np.frombuffer(tensor["data"], np.uint16).astype(np.uint32) << 16
        values = bits.view(np.float32).reshape(tensor["shape"])
        if "q_proj" in name or "k_proj" in name:
            # llama.cpp rotates neighbouring rows, and Transformers the two halves of a head.
            halves = values.reshape(-1, 2, head_size // 2, values.shape[1])
            yield name, halves.swapaxes(1, 2).reshape(values.shape)
        elif "shared_mlp.input_linear" in name:
            for part, rows in zip(["gate", "up"], np.split(values, 2), strict=True):
                yield name.replace("shared_mlp.input_linear", f"mlp.{part}_proj"), rows
        else:
            yield name.replace("shared_mlp.output_linear", "mlp.down_proj"), values


def main(folder: Path) -> None:
    for name in FILES:
        hf_hub_download(MODEL, name, revision=REVISION, local_dir=folder)
    config = json.loads((folder / "config.json").read_bytes())
    writer = gguf.GGUFWriter(folder / "granite.gguf", "granite")
    add_settings(writer, config)
    add_tokenizer(writer, folder)
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.GRANITE, config["num_hidden_layers"])
    types = gguf.GGMLQuantizationType
    for name, values in tensors(folder, config["hidden_size"] // config["num_attention_heads"]):
        kind = types.Q8_0 if values.ndim == 2 else types.F32
        stored_name = names.get_name(name, try_suffixes=[".weight"])
        writer.add_tensor(stored_name, gguf.quantize(values, kind), raw_dtype=kind)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


main(Path(sys.argv[1]))
