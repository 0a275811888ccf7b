"""scripted_launcher.py WORK MODEL_DIR starts vLLM engines with scripted_executor.py. Run it with vLLM's Python.

Each line of its input is a JSON list: an engine's name, then arguments for vLLM. The engine leads a process group whose number is in
WORK/NAME.pid, and logs to WORK/NAME.log. The launcher ends with its input, and leaves the engines running.

Importing vLLM takes most of the time of a start. So the launcher imports it once, and engines and their cores are forks.
"""

import json
import os
import signal
import sys
from pathlib import Path
from typing import Any, NoReturn
from unittest.mock import patch

# vLLM reads some of these on import.
os.environ.update(
    DO_NOT_TRACK="1",
    HF_HUB_OFFLINE="1",
    OMP_NUM_THREADS="1",
    TOKENIZERS_PARALLELISM="false",
    VLLM_HOST_IP="127.0.0.1",
    VLLM_NO_USAGE_STATS="1",
    VLLM_SERVER_DEV_MODE="1",  # for /pause and /abort_requests
    VLLM_TARGET_DEVICE="cpu",  # for a build that is meant for GPUs
)

from vllm import envs, triton_utils  # type: ignore[import-not-found]  # noqa: E402

# The newer model runner demands Triton, although no kernel runs here. vLLM 0.36 has no other.
NEEDS_TRITON = "VLLM_USE_V2_MODEL_RUNNER" not in envs.environment_variables
if not NEEDS_TRITON:
    os.environ["VLLM_USE_V2_MODEL_RUNNER"] = "0"

from vllm.entrypoints.launchers.api_server import (  # type: ignore[import-not-found]  # noqa: E402
    entry,
)
from vllm.platforms.cpu import (  # type: ignore[import-not-found]  # noqa: E402
    CpuPlatform,
)
from vllm.utils import system_utils  # type: ignore[import-not-found]  # noqa: E402

ARGUMENTS = """--served-model-name scripted --host 127.0.0.1 --distributed-executor-backend scripted_executor.ScriptedExecutor
    --block-size 32 --num-gpu-blocks-override 16384 --max-model-len 8192 --enforce-eager --enable-scale-out""".split()


def fork_engine_cores() -> None:
    """Has an engine fork its core. On a CPU vLLM insists on a new interpreter, which would import everything again."""
    configure = CpuPlatform.check_and_update_config

    def configure_and_fork(config: Any) -> None:
        with patch.object(triton_utils, "HAS_TRITON", NEEDS_TRITON):
            configure(config)
        os.environ["VLLM_WORKER_MULTIPROC_METHOD"] = "fork"

    CpuPlatform.check_and_update_config = staticmethod(configure_and_fork)
    system_utils.cuda_is_in_bad_fork = lambda: False  # 0.36 has only looked for a GPU
    # Else the core would pass each of its signals on to the API server's event loop.
    os.register_at_fork(after_in_child=lambda: signal.set_wakeup_fd(-1))


def become_engine(work: Path, name: str, arguments: list[str]) -> NoReturn:
    os.setsid()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    (work / f"{name}.pid").write_text(str(os.getpid()))
    with open(work / f"{name}.log", "wb") as log:
        os.dup2(log.fileno(), sys.stdout.fileno())
        os.dup2(log.fileno(), sys.stderr.fileno())
    sys.argv[1:] = arguments
    sys.exit(entry.main())


def main() -> None:
    work, model = sys.argv[1:]
    fork_engine_cores()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # engines leave no zombies
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        if os.fork() == 0:
            become_engine(Path(work), name, ["--model", model, *ARGUMENTS, *arguments])


if __name__ == "__main__":
    main()
