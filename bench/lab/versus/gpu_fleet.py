"""Starts real vLLM engines on one GPU, or timed ones if there is none, and measures their shares of it."""

import fcntl
import json
import os
import socket
import struct
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path
from typing import Any

from client import CHAT_PATH, Call
from gpu_models import GIB, Model
from gpu_steps import HOLD_SHARES_FILE
from gpu_timing import STEP_TOKENS
from mock_clients import spell
from mock_workloads import Text
from tenant_meter import METER_FLAG
from timed_fleet import (
    ENGINE_START_SECONDS,
    HERE,
    MODEL,
    TimedEngine,
    TimedFleet,
    launch_timed_engines,
)
from timed_workloads import CACHE_TOKENS
from words import read_vocabulary

from harness.processes import HOST, LAB, START_SECONDS, Process, Testbed

# Requests without a priority are served in the order of their arrival, so one fleet serves all rows.
FLAGS = ["--scheduler-cls=gpu_scheduler.GpuScheduler", "--scheduling-policy=priority"]
# The cache's size is set in bytes, so the utilization only says how much memory must be free at the start.
GPU_FLAGS = f"""--served-model-name={MODEL} --host={HOST} --load-format=dummy --disable-uvicorn-access-log
    --max-model-len={CACHE_TOKENS // 2} --max-num-batched-tokens={STEP_TOKENS} --max-num-seqs=256
    --gpu-memory-utilization=0.05
    --cudagraph-capture-sizes 1 2 4 8 16 24 32 48 64 128 256 512""".split()
GPU_VARIABLES = {
    "DO_NOT_TRACK": "1",
    "GLOO_SOCKET_IFNAME": "lo",
    "HF_HUB_OFFLINE": "1",
    "NCCL_SOCKET_IFNAME": "lo",
    "PYTHONPATH": f"{HERE}:{LAB}",
    "RAYON_NUM_THREADS": "1",
    "VLLM_HOST_IP": HOST,
    "VLLM_KV_EVENTS_USE_INT_BLOCK_HASHES": "0",  # vllm-router wants whole hashes
    "VLLM_NO_USAGE_STATS": "1",
    "VLLM_SERVER_DEV_MODE": "1",  # for /reset_prefix_cache
    "VLLM_USE_BREAKABLE_CUDAGRAPH": "1",  # CUDA graphs without the minutes of torch.compile
    "VLLM_USE_DEEP_GEMM": "0",  # not installed
    "VLLM_USE_FLASHINFER_SAMPLER": "0",  # not installed
}
# The request by which shares are compared.
PROBE_PROMPT_TOKENS, PROBE_ANSWER_TOKENS = 16_000, 80
# Requests that an engine gets all at once. Their steps have many sizes of prompts, batches and contexts.
VARIED_REQUESTS = [(30_000, 90), *((200 * i, 8 * i) for i in range(1, 17))]


@cache
def gpu_name() -> str:
    """Return the first GPU's name, or "" if the machine has none."""
    command = ["nvidia-smi", "--id=0", "--query-gpu=name", "--format=csv,noheader"]
    try:
        return subprocess.check_output(
            command, text=True, timeout=START_SECONDS
        ).strip()
    except (FileNotFoundError, subprocess.CalledProcessError):
        return ""


def enable_loopback() -> None:
    """Do what `ip link set lo up` does, since images for GPUs often lack that program. Raise OSError."""
    set_flags, up = 0x8914, 1  # SIOCSIFFLAGS and IFF_UP
    with socket.socket() as control:
        fcntl.ioctl(control, set_flags, struct.pack("16sH22x", b"lo", up))


def send_chat(port: int, messages: list[dict[str, str]], answer_tokens: int) -> Call:
    """Send a streamed chat, and return its times and counts. Raise as Call.post does."""
    body = {
        "model": MODEL,
        "messages": messages,
        "seed": answer_tokens,
        "stream": True,
        "stream_options": {"include_usage": True},
    }
    call = Call(answer_tokens)
    call.post(port, CHAT_PATH, json.dumps(body), {})
    return call


class BorrowedFleet(TimedFleet):
    """The engines of one run, as a forked process sees them. Only its parent can poll their processes."""

    def empty_caches(self) -> None:
        """Raise OSError if an engine has ended, and RuntimeError if one stays busy."""
        deadline = time.monotonic() + START_SECONDS
        while not all(engine.empty_cache() for engine in self.engines):
            if time.monotonic() > deadline:
                raise RuntimeError("an engine still serves the previous run")
            time.sleep(0.2)


@dataclass
class GpuFleet:
    """Engines that write their logs to the testbed's scratch directory."""

    bed: Testbed
    extra_flags: Sequence[str]  # for vLLM
    processes: dict[TimedEngine, Process]

    @cached_property
    def words(self) -> list[str]:
        """The vocabulary of prompts."""
        return read_vocabulary(self.bed.tools / "vllm/model")

    def launch(self, model: Model, count: int) -> list[TimedEngine]:
        """Start engines, for which wait_until_ready waits. Raise RuntimeError if a timed one fails."""
        engines = [TimedEngine() for _ in range(count)]
        directory = model.write(self.bed.tools / "vllm/model", self.bed.scratch)
        config = {"directory": str(self.bed.scratch), "profile": model.profile}
        flags = [f"--model={directory}", f"--additional-config={json.dumps(config)}"]
        flags += FLAGS
        if not gpu_name():
            flags += [METER_FLAG, *(model.timed_flags or "").split(), *self.extra_flags]
            launcher = launch_timed_engines(self.bed, engines, flags)
            self.processes |= dict.fromkeys(engines, launcher)
            return engines
        flags += [*GPU_FLAGS, f"--kv-cache-memory-bytes={round(model.cache_gib * GIB)}"]
        flags += [*model.gpu_flags.split(), *self.extra_flags]
        for engine in engines:
            self.processes[engine] = self.bed.start(
                self.bed.tools / "vllm/bin/python",
                *("-m", "vllm.entrypoints.cli.main", "serve", directory),
                *flags[1:],
                *engine.own_arguments(),
                **(dict(os.environ) | GPU_VARIABLES),
            )
        return engines

    def wait_until_ready(self, engine: TimedEngine) -> None:
        """Raise RuntimeError if an engine fails to start."""
        self.processes[engine].wait_until(engine.warm_up, ENGINE_START_SECONDS)

    def require_alive(self) -> None:
        """Raise RuntimeError if an engine has ended."""
        for process in self.processes.values():
            if process.child.poll() is not None:
                raise process.failure("has ended")

    def ask(self, engine: TimedEngine, prompt_tokens: int, answer_tokens: int) -> Call:
        """Send a prompt that no cache has. Raise as Call.post does."""
        text = spell(Text(os.urandom(8).hex(), prompt_tokens), self.words)
        messages = [{"role": "user", "content": text}]
        return send_chat(engine.port, messages, answer_tokens)

    def send_varied_requests(self) -> None:
        """Make all engines run steps of many sizes. Raise as Call.post does."""
        requests = [(e, *sizes) for sizes in VARIED_REQUESTS for e in self.processes]
        with ThreadPoolExecutor(len(requests)) as pool:
            list(pool.map(lambda request: self.ask(*request), requests))

    def probe(self, engine: TimedEngine) -> dict[str, float]:
        """Return the milliseconds of a long prompt, and of each token of its answer."""
        call = self.ask(engine, PROBE_PROMPT_TOKENS, PROBE_ANSWER_TOKENS)
        token_seconds = (call.last_token - call.first_token) / (call.answer_tokens - 1)
        return {
            "prompt_ms": round(1000 * (call.first_token - call.start)),
            "token_ms": round(1000 * token_seconds, 2),
        }

    def divide_gpu(self) -> dict[str, Any]:
        """Give each engine an equal share. Return the probes before that, beside idle engines, and beside busy ones."""
        engines = list(self.processes)
        probes = {"undivided": [self.probe(engines[0])]}
        (self.bed.scratch / HOLD_SHARES_FILE).touch()
        time.sleep(0.5)
        probes["beside_idle"] = [self.probe(engines[0]), self.probe(engines[-1])]
        with ThreadPoolExecutor(len(engines)) as pool:
            probes["beside_busy"] = list(pool.map(self.probe, engines))
        return probes


@contextmanager
def gpu_fleet(
    tools: Path, kvca: Path, logs: Path, extra_flags: Sequence[str]
) -> Iterator[GpuFleet]:
    """Yield a fleet without engines, then end its processes. Their files stay in a new directory whose path begins with logs."""
    logs.parent.mkdir(parents=True, exist_ok=True)
    scratch = Path(tempfile.mkdtemp(prefix=f"{logs.name}-", dir=logs.parent)).resolve()
    with ExitStack() as cleanup:
        bed = Testbed(tools.resolve(), kvca.resolve(), scratch, cleanup, MODEL)
        yield GpuFleet(bed, extra_flags, {})
