"""vLLM's MooncakeConnector for an engine without a GPU, to be named in kv_connector_module_path.

The connector asks for the number of its GPU, and has no other need of one over TCP."""

import torch  # type: ignore[import-not-found]
from vllm.distributed.kv_transfer.kv_connector.v1.mooncake.mooncake_connector import (  # type: ignore[import-not-found]
    MooncakeConnector,
)

__all__ = ["MooncakeConnector"]

torch.accelerator.current_device_index = lambda: 0
