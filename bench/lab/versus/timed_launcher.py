"""timed_launcher.py ARGUMENTS... runs a real vLLM for each JSON list of arguments.

Run it with vLLM's Python. The engines are forks, so that vLLM is imported once, and they stay in
the launcher's process group. The launcher fails as soon as one of them ends. With the variable
TIMED_WHOLE_METRICS, their metrics are as long as a real vLLM's.
"""

import copy
import json
import math
import os
import sys
from importlib import import_module
from typing import Any

from scripted_launcher import fork_engine_cores

# Only install.sh's environment has these; the type checker runs without them.
detokenizer = import_module("vllm.v1.engine.detokenizer")
fastokens = import_module("fastokens")
platform = import_module("vllm.platforms.cpu").CpuPlatform
prometheus = import_module("prometheus_client")
server = import_module("vllm.entrypoints.launchers.api_server.entry")

DETOKENIZED_TOKENS = 8


def schedule_ahead() -> None:
    """Keep vLLM's asynchronous scheduling, which it switches off on a CPU."""
    configure = platform.check_and_update_config

    def configure_as_for_gpus(config: Any) -> None:
        configure(config)
        config.scheduler_config.async_scheduling = True

    platform.check_and_update_config = staticmethod(configure_as_for_gpus)


def detokenize_only_prompt_ends() -> None:
    """Save the CPU with which vLLM turns each whole prompt back into text before its answer."""
    initialize = detokenizer.FastIncrementalDetokenizer.__init__

    def initialize_from_end(self: Any, tokenizer: Any, request: Any) -> None:
        short = copy.copy(request)
        short.prompt_token_ids = request.prompt_token_ids[-DETOKENIZED_TOKENS:]
        initialize(self, tokenizer, short)

    detokenizer.FastIncrementalDetokenizer.__init__ = initialize_from_end


def shorten_metrics() -> None:
    """Leave out the histograms' buckets and the series' ages, which no router reads.

    llm-d asks each engine for its metrics 20 times a second. Writing whole pages for it would take
    most of a core, and so slow its runs alone.
    """

    def keep_one_bucket(self: Any, _bounds: Any) -> None:
        self._upper_bounds = [math.inf]

    prometheus.Histogram._prepare_buckets = keep_one_bucket
    prometheus.disable_created_metrics()


def main() -> None:
    """Start the engines, and wait."""
    # This tokenizer saves most of the CPU. vLLM 0.36's own switch for it demands a version that is not released.
    fastokens.patch_transformers()
    fork_engine_cores()
    schedule_ahead()
    detokenize_only_prompt_ends()
    if not os.environ.get("TIMED_WHOLE_METRICS"):
        shorten_metrics()
    for arguments in sys.argv[1:]:
        if os.fork() == 0:
            sys.argv[1:] = json.loads(arguments)
            sys.exit(server.main())
    os.wait()
    sys.exit("an engine has ended")


if __name__ == "__main__":
    main()
