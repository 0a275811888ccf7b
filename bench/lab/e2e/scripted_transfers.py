"""Stands in for the worker of vLLM's CPU offloading, whose scheduler and cache are the real ones."""

from typing import Any

from vllm.distributed.kv_transfer.kv_connector.v1.offloading import (  # type: ignore[import-not-found]
    common as offloading,
)
from vllm.v1 import outputs  # type: ignore[import-not-found]


def complete_transfers(batch: Any, output: Any) -> None:
    """Reports in a step's output that all of the step's loads and stores have finished."""
    if jobs := batch.kv_connector_metadata:
        done = dict.fromkeys([*jobs.load_jobs, *jobs.store_jobs], 1)
        loaded = {job.req_id for job in jobs.load_jobs.values() if not job.sync}
        output.kv_connector_output = outputs.KVConnectorOutput(
            finished_recving=loaded,
            kv_connector_worker_meta=offloading.OffloadingWorkerMetadata(done),
        )
