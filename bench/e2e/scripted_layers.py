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


def layer_configs(config: Any) -> dict[str, Any]:
    """Returns that layer and the model's linear ones, as vLLM 0.36 asks for them. A linear layer's state fills one block."""
    block_tokens = config.cache_config.block_size
    attention = attention_spec(block_tokens)
    layers = {"attention": managers.FullAttentionManager.layer_config(attention)}
    kinds = getattr(config.model_config.hf_text_config, "layer_types", None) or []
    for i in range(kinds.count("linear_attention")):
        state = specs.MambaSpec(
            shapes=((attention.page_size_bytes,),),
            dtypes=(torch.uint8,),
            block_size=block_tokens,
        )
        layers[f"linear.{i}"] = managers.MambaManager.layer_config(
            state, enable_prefix_caching=True
        )
    return layers
