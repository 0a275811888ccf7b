"""The layers of hybrid models, as a timed engine describes them to vLLM's cache manager."""

from importlib import import_module
from typing import Any

# Only install.sh's environment has this; the type checker runs without it.
specs = import_module("vllm.v1.kv_cache_interface")


def linear_layers(full: Any) -> list[Any]:
    """Return Qwen3.5's three layers of linear attention. The state of each takes a block."""
    state = specs.MambaSpec(
        block_size=full.block_size,
        shapes=((1,),),
        dtypes=(full.dtype,),
        page_size_padded=full.page_size_bytes,
        mamba_cache_mode="align",
    )
    return [state] * 3


def window_layers(full: Any) -> list[Any]:
    """Return Gemma 3's five layers with a sliding window."""
    window = specs.SlidingWindowSpec(
        block_size=full.block_size,
        num_kv_heads=full.num_kv_heads,
        head_size=full.head_size,
        dtype=full.dtype,
        sliding_window=1024,
    )
    return [window] * 5


# What each layout has beside one layer of full attention.
LAYOUTS = {"linear": linear_layers, "windows": window_layers}
