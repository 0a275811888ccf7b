"""The layers that scripted_executor.py declares to vLLM, which builds its real cache from them."""

from typing import Any

import torch  # type: ignore[import-not-found]
from vllm.v1 import kv_cache_interface as specs  # type: ignore[import-not-found]
from vllm.v1.core import (  # type: ignore[import-not-found]
    single_type_kv_cache_manager as managers,
)


def attention_spec(block_tokens: int) -> Any:
    """Returns one small layer of full attention."""
    kind = getattr(specs, "FullAttentionSpec", specs.AttentionSpec)  # 0.36 lacks it
    return kind(
        block_size=block_tokens, num_kv_heads=1, head_size=32, dtype=torch.bfloat16
    )


def layer_config(kind: str, config: Any) -> Any:
    """Returns one layer of a kind that a model's layer_types name. A linear layer's state fills one block."""
    block_tokens = config.cache_config.block_size
    attention = attention_spec(block_tokens)
    if kind == "linear_attention":
        state = specs.MambaSpec(
            shapes=((attention.page_size_bytes,),),
            dtypes=(torch.uint8,),
            block_size=block_tokens,
        )
        # As Qwen3.5 on a GPU, whose kernel writes checkpoints within a prefill.
        return managers.MambaManager.layer_config(
            state,
            enable_prefix_caching=True,
            num_prefill_checkpoint_blocks=1,
            prefill_checkpoint_alignment=64,
        )
    if kind == "sliding_attention":
        window = config.model_config.hf_text_config.sliding_window
        return managers.SlidingWindowManager.layer_config(
            attention, sliding_window=window
        )
    return managers.FullAttentionManager.layer_config(attention)


def layer_configs(config: Any) -> dict[str, Any]:
    """Returns the model's layers as vLLM 0.36 asks for them. Their order decides which group's blocks are evicted first."""
    kinds = getattr(config.model_config.hf_text_config, "layer_types", None) or []
    if set(kinds) <= {"full_attention"}:
        kinds = ["full_attention"]
    return {f"layers.{i}": layer_config(kind, config) for i, kind in enumerate(kinds)}
