"""The engines of versus_gpu.py. vLLM fills a real model's shape with random weights, which take as long as trained ones."""

import json
import shutil
from dataclasses import dataclass, replace
from pathlib import Path

from timed_workloads import CACHE_TOKENS

END_TOKEN = 2  # of the tokenizer that dynamo_model.py writes
GIB = 1 << 30
COMMON_CONFIG: dict[str, object] = {
    "dtype": "bfloat16",
    "bos_token_id": 1,
    "eos_token_id": END_TOKEN,
    "max_position_embeddings": CACHE_TOKENS,
}
# The fields of each model's config.json that determine its work and its KV cache.
SHAPES: dict[str, dict[str, object]] = {
    # These sizes fill Qwen3's layers, which add two small norms. vLLM 0.36 leaves Qwen2's to Transformers, which needs torch.compile to be fast.
    "Qwen2.5-1.5B": {
        "architectures": ["Qwen3ForCausalLM"],
        "model_type": "qwen3",
        "head_dim": 128,
        "num_hidden_layers": 28,
        "hidden_size": 1536,
        "intermediate_size": 8960,
        "num_attention_heads": 12,
        "num_key_value_heads": 2,
        "vocab_size": 151_936,
        "tie_word_embeddings": True,
    },
    "Llama-3.1-8B": {
        "architectures": ["LlamaForCausalLM"],
        "model_type": "llama",
        "num_hidden_layers": 32,
        "hidden_size": 4096,
        "intermediate_size": 14_336,
        "num_attention_heads": 32,
        "num_key_value_heads": 8,
        "vocab_size": 128_256,
        "tie_word_embeddings": False,
    },
    "Qwen3.5-2B": {
        "architectures": ["Qwen3_5ForCausalLM"],
        "model_type": "qwen3_5_text",
        "num_hidden_layers": 24,
        "layer_types": [*["linear_attention"] * 3, "full_attention"] * 6,
        "hidden_size": 2048,
        "intermediate_size": 6144,
        "num_attention_heads": 8,
        "num_key_value_heads": 2,
        "head_dim": 256,
        "linear_num_key_heads": 16,
        "linear_num_value_heads": 16,
        "linear_key_head_dim": 128,
        "linear_value_head_dim": 128,
        "linear_conv_kernel_dim": 4,
        "mamba_ssm_dtype": "float32",
        "vocab_size": 248_320,
        "tie_word_embeddings": True,
    },
    "Gemma-3-1B": {
        "architectures": ["Gemma3ForCausalLM"],
        "model_type": "gemma3_text",
        "num_hidden_layers": 26,
        "layer_types": ([*["sliding_attention"] * 5, "full_attention"] * 5)[:26],
        "sliding_window": 512,
        "hidden_size": 1152,
        "intermediate_size": 6912,
        "num_attention_heads": 4,
        "num_key_value_heads": 1,
        "head_dim": 256,
        "vocab_size": 262_144,
        "tie_word_embeddings": True,
    },
}


@dataclass(frozen=True)
class Model:
    """What one engine serves, and from how much memory."""

    shape: str  # one of SHAPES
    cache_gib: float  # of GPU memory
    gpu_flags: str = ""
    # The layers of a timed engine are tiny, so these flags size its cache. None if it can't be such an engine.
    timed_flags: str | None = ""
    # The simulator's profile that a timed engine follows, and that a GPU's steps are compared with.
    profile: str = "deepseek-v3"

    def write(self, tokenizer: Path, parent: Path) -> Path:
        """Write a directory that vLLM can load, and return it."""
        directory = parent / self.shape
        if not directory.exists():
            shutil.copytree(tokenizer, directory)
            config = COMMON_CONFIG | SHAPES[self.shape]
            (directory / "config.json").write_text(json.dumps(config))
        return directory


# Both caches hold CACHE_TOKENS, for which the workloads are made.
DENSE = Model("Qwen2.5-1.5B", 3.5)
LARGE = Model("Llama-3.1-8B", 16, profile="8b")
# 640 blocks of 544 tokens, as in README's row. vLLM's default kernel for linear attention needs FlashInfer.
LINEAR = Model(
    "Qwen3.5-2B",
    640 * 544 * 12_288 / GIB,
    "--gdn-prefill-backend=triton --max-num-seqs=64",
    "--num-gpu-blocks-override=640 --block-size=544",
)
SMALL_CACHE = replace(DENSE, cache_gib=2, timed_flags="--num-gpu-blocks-override=4681")
# The engines of gpu_caches.py. Each cache is too small for the chats there.
CACHE_KINDS = {
    "dense": SMALL_CACHE,
    "fp8": replace(SMALL_CACHE, gpu_flags="--kv-cache-dtype=fp8", timed_flags=None),
    "offloading": replace(
        SMALL_CACHE, gpu_flags="--kv-offloading-size=4", timed_flags=None
    ),
    "linear": replace(
        LINEAR,
        cache_gib=2,
        timed_flags="--num-gpu-blocks-override=321 --block-size=544",
    ),
    "window": Model("Gemma-3-1B", 1, timed_flags="--num-gpu-blocks-override=16384"),
}
