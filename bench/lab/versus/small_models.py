"""small_models.py DIR writes two trained models for llama.cpp: DIR/chat.gguf and DIR/embed.gguf.

They are SmolLM2-135M-Instruct and all-MiniLM-L6-v2, from Hugging Face.
llama.cpp's own converter needs PyTorch, which is fifty times their size.
"""

import json
import sys
from pathlib import Path
from typing import Any

import gguf  # type: ignore[import-not-found]
import ml_dtypes  # type: ignore[import-not-found]  # noqa: F401 (teaches numpy bfloat16)
from huggingface_hub import hf_hub_download  # type: ignore[import-not-found]
from safetensors.numpy import load_file  # type: ignore[import-not-found]


class Conversion:
    """One model on its way from Hugging Face's files to a GGUF file."""

    def __init__(self, repository: str, architecture: str, out: Path) -> None:
        self.repository = repository
        self.config = self.read("config.json")
        self.tokenizer = self.read("tokenizer.json")
        self.ids: dict[str, int] = self.tokenizer["model"]["vocab"]
        self.tokens = sorted(self.ids, key=self.ids.__getitem__)
        self.weights = load_file(hf_hub_download(repository, "model.safetensors"))
        layers = self.config["num_hidden_layers"]
        self.names = gguf.TensorNameMap(gguf.MODEL_ARCH[architecture.upper()], layers)
        self.writer = gguf.GGUFWriter(out, architecture)
        self.writer.add_block_count(layers)
        self.writer.add_context_length(self.config["max_position_embeddings"])
        self.writer.add_embedding_length(self.config["hidden_size"])
        self.writer.add_feed_forward_length(self.config["intermediate_size"])
        self.writer.add_head_count(self.config["num_attention_heads"])

    def read(self, name: str) -> Any:
        """Return one of the model's JSON files."""
        return json.loads(Path(hf_hub_download(self.repository, name)).read_text())

    def write(self, matrix_type: Any) -> None:
        """Write the file, with matrices of the given type. Vectors stay float32."""
        for source, weights in self.weights.items():
            name = self.names.get_name(source, try_suffixes=(".weight", ".bias"))
            if name is None or source.startswith("pooler."):
                continue  # llama.cpp uses neither BERT's position IDs nor its pooler
            kind = matrix_type if weights.ndim == 2 else gguf.GGMLQuantizationType.F32
            data = gguf.quantize(weights.astype("float32"), kind)
            self.writer.add_tensor(name, data, raw_dtype=kind)
        self.writer.write_header_to_file()
        self.writer.write_kv_data_to_file()
        self.writer.write_tensors_to_file()
        self.writer.close()


def interleave_rotary(matrix: Any, heads: int) -> Any:
    """Reorder each head's rows from two halves to pairs, which llama.cpp rotates."""
    halves = matrix.reshape(heads, 2, -1, matrix.shape[1])
    return halves.transpose(0, 2, 1, 3).reshape(matrix.shape)


def write_chat_model(out: Path) -> None:
    """Write SmolLM2-135M-Instruct with 8 bits a weight."""
    model = Conversion("HuggingFaceTB/SmolLM2-135M-Instruct", "llama", out)
    config, writer = model.config, model.writer
    heads = {
        "q_proj": config["num_attention_heads"],
        "k_proj": config["num_key_value_heads"],
    }
    writer.add_head_count_kv(heads["k_proj"])
    writer.add_rope_dimension_count(config["hidden_size"] // heads["q_proj"])
    writer.add_rope_freq_base(config["rope_theta"])
    writer.add_layer_norm_rms_eps(config["rms_norm_eps"])
    for name, matrix in model.weights.items():
        if count := heads.get(name.split(".")[-2]):
            model.weights[name] = interleave_rotary(matrix, count)

    types = [gguf.TokenType.NORMAL] * len(model.tokens)
    for token in model.tokenizer["added_tokens"]:
        types[token["id"]] = gguf.TokenType.CONTROL
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list(model.tokens)
    writer.add_token_types(types)
    writer.add_token_merges(model.tokenizer["model"]["merges"])
    writer.add_bos_token_id(config["bos_token_id"])
    writer.add_eos_token_id(config["eos_token_id"])
    writer.add_add_bos_token(False)
    writer.add_chat_template(model.read("tokenizer_config.json")["chat_template"])
    model.write(gguf.GGMLQuantizationType.Q8_0)


def word_piece(token: str) -> str:
    """Respell a token of BERT: llama.cpp marks the starts of words, and not their other pieces."""
    if token.startswith("[") and token.endswith("]"):
        return token
    return token[2:] if token.startswith("##") else "\N{LOWER ONE EIGHTH BLOCK}" + token


def write_embedding_model(out: Path) -> None:
    """Write all-MiniLM-L6-v2 as float32."""
    model = Conversion("sentence-transformers/all-MiniLM-L6-v2", "bert", out)
    writer = model.writer
    writer.add_causal_attention(False)
    writer.add_pooling_type(gguf.PoolingType.MEAN)
    writer.add_layer_norm_eps(model.config["layer_norm_eps"])
    writer.add_token_type_count(model.config["type_vocab_size"])
    writer.add_tokenizer_model("bert")
    writer.add_token_list([word_piece(token) for token in model.tokens])
    writer.add_bos_token_id(model.ids["[CLS]"])
    writer.add_sep_token_id(model.ids["[SEP]"])
    writer.add_pad_token_id(model.ids["[PAD]"])
    writer.add_unk_token_id(model.ids["[UNK]"])
    model.write(gguf.GGMLQuantizationType.F32)


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    folder.mkdir(parents=True, exist_ok=True)
    write_chat_model(folder / "chat.gguf")
    write_embedding_model(folder / "embed.gguf")
