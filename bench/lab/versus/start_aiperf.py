"""Runs aiperf's command line with its services imported beforehand.

Each of its forked processes would import them again, which takes more CPU than the whole load.
"""

import gc
from importlib import import_module

PRELOADED = (
    "aiperf.controller.system_controller",
    "aiperf.dataset.dataset_manager",
    "aiperf.records.record_processor_service",
    "aiperf.records.records_manager",
    "aiperf.timing.manager",
    "aiperf.workers.worker",
    "transformers.models.auto.tokenization_auto",
)

if __name__ == "__main__":
    gc.disable()
    for module in PRELOADED:
        import_module(module)
    gc.freeze()
    gc.enable()
    import_module("aiperf.cli").app()
