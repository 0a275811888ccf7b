"""model.py DIR writes a tokenizer and DIR/model.gguf: one layer of random weights.

The model is cheap enough for a fleet on two cores. It emits whole words only, so an answer has
the same tokens when the next turn repeats it.
"""

import json
import re
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

# Only install.sh's environment has these packages; the type checker runs without them.
gguf = import_module("gguf")
numpy = import_module("numpy")
hub = import_module("huggingface_hub")

TOKENIZER = "HuggingFaceTB/SmolLM2-135M-Instruct"
WIDTH = 64  # makes a cached token 256 bytes


def add_tokenizer(writer: Any, folder: Path) -> list[str]:
    """Download the tokenizer, add it to the model, and return its tokens by id."""
    for name in ("config.json", "tokenizer.json", "tokenizer_config.json"):
        hub.hf_hub_download(TOKENIZER, name, local_dir=folder)
    tokenizer = json.loads((folder / "tokenizer.json").read_text())
    config = json.loads((folder / "tokenizer_config.json").read_text())
    vocabulary: dict[str, int] = tokenizer["model"]["vocab"]
    tokens = sorted(vocabulary, key=lambda token: vocabulary[token])
    types = [gguf.TokenType.NORMAL] * len(tokens)
    for added in tokenizer["added_tokens"]:
        types[added["id"]] = gguf.TokenType.CONTROL
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list(tokens)
    writer.add_token_types(types)
    writer.add_token_merges(tokenizer["model"]["merges"])
    writer.add_bos_token_id(vocabulary[config["bos_token"]])
    writer.add_eos_token_id(vocabulary[config["eos_token"]])
    writer.add_add_bos_token(False)
    writer.add_chat_template(config["chat_template"])
    return tokens


def add_weights(writer: Any, tokens: list[str]) -> None:
    """Add the model's shape and its weights, which are the same in every run."""
    shape = {
        "block_count": 1,
        "context_length": 32768,
        "vocab_size": len(tokens),
        "embedding_length": WIDTH,
        "feed_forward_length": WIDTH,
        "rope.dimension_count": WIDTH,
        "attention.head_count": 1,
        "attention.head_count_kv": 1,
    }
    for key, value in shape.items():
        writer.add_uint32(f"llama.{key}", value)
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_file_type(gguf.LlamaFileType.MOSTLY_F16)
    normal = numpy.random.default_rng(0).standard_normal
    embedding, output = normal((2, len(tokens), WIDTH)).astype("float16")
    output[[not re.fullmatch("Ġ[a-z]{3,8}", token) for token in tokens]] = 0
    writer.add_tensor("token_embd.weight", embedding)
    writer.add_tensor("output.weight", output)
    writer.add_tensor("output_norm.weight", numpy.ones(WIDTH, "float32"))
    layer = {"attn": ["q", "k", "v", "output"], "ffn": ["gate", "up", "down"]}
    for part, matrices in layer.items():
        writer.add_tensor(f"blk.0.{part}_norm.weight", numpy.ones(WIDTH, "float32"))
        for matrix in matrices:
            weights = (normal((WIDTH, WIDTH)) / 10).astype("float16")
            writer.add_tensor(f"blk.0.{part}_{matrix}.weight", weights)


def main(folder: Path) -> None:
    """Write the model. It gets its name only when it is complete."""
    writer = gguf.GGUFWriter(folder / "partial", "llama")
    add_weights(writer, add_tokenizer(writer, folder))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    (folder / "partial").rename(folder / "model.gguf")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
