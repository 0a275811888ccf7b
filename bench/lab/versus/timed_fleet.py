"""Starts real vLLM engines with a GPU's timing, and a router in front of them."""

import argparse
import json
import socket
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from gpu_timing import STEP_TOKENS
from harness.processes import HOST, LAB, PORTS, Process, Testbed, fetch
from llm_d import PROFILES, start_llm_d
from routers import start_kvca, start_rival
from timed_clients import TOOL_MEMBERS
from timed_workloads import CACHE_TOKENS, ENGINES, KV_EVENTS
from tuned import TUNED

HERE = Path(__file__).resolve().parent
MODEL = "timed"
BLOCK_TOKENS = 16
ENGINE_START_SECONDS = 900  # the first start compiles all of vLLM's Python
# To save CPU, a stream has an event for its first token and then for every 16th.
ARGUMENTS = f"""--served-model-name {MODEL} --host {HOST} --enforce-eager
    --distributed-executor-backend timed_executor.TimedExecutor
    --block-size {BLOCK_TOKENS} --num-gpu-blocks-override {CACHE_TOKENS // BLOCK_TOKENS}
    --max-model-len {CACHE_TOKENS // 2} --max-num-batched-tokens {STEP_TOKENS} --max-num-seqs 1024
    --disable-uvicorn-access-log --stream-interval 16""".split()
# What routers can use, beyond vLLM's defaults.
ROUTER_ARGUMENTS = [
    "--enable-prefix-caching",
    "--enable-prompt-tokens-details",
    "--enable-scale-out",
    "--prefix-caching-hash-algo=sha256_cbor",
]


@dataclass(frozen=True)
class TimedEngine:
    """The ports of one engine. It publishes KV events, unless it has default flags."""

    port: int = field(default_factory=PORTS.__next__)
    events: int = field(default_factory=PORTS.__next__)
    replay: int = field(default_factory=PORTS.__next__)
    default_flags: bool = False

    def arguments(self, model: Path, flags: Sequence[str]) -> str:
        """Return vLLM's arguments as a JSON list. flags override ARGUMENTS."""
        own = self.own_arguments()
        return json.dumps([f"--model={model}", *ARGUMENTS, *own, *flags])

    def own_arguments(self) -> list[str]:
        """Return the arguments for this engine's ports, and for what routers can use."""
        events = {
            "enable_kv_cache_events": True,
            "publisher": "zmq",
            "topic": f"engine-{self.port}",  # vllm-router wants one
            "endpoint": f"tcp://*:{self.events}",
            "replay_endpoint": f"tcp://{HOST}:{self.replay}",
            "buffer_steps": 100,  # else a router would begin with the events of earlier runs
        }
        own = [f"--port={self.port}"]
        if not self.default_flags:
            own += [*ROUTER_ARGUMENTS, f"--kv-events-config={json.dumps(events)}"]
        return own

    def warm_up(self) -> bool:
        """Make the first requests, which load code and would slow the first run. Raise OSError."""
        messages = [{"role": "user", "content": "Hello " * 2000}]
        body = {"model": MODEL, "messages": messages, "seed": 40, **TOOL_MEMBERS}
        if not self.default_flags:
            fetch(self.port, "/v1/chat/completions/render", body)
        return bool(fetch(self.port, "/v1/chat/completions", body | {"stream": True}))

    def time_empty_request(self) -> float:
        """Return the milliseconds of a health check, which grow if the engine lacks CPU."""
        start = time.monotonic()
        fetch(self.port, "/health")
        return 1000 * (time.monotonic() - start)

    def empty_cache(self) -> bool:
        """Report whether the engine has dropped all blocks, which it can't while requests run."""
        path = "/reset_prefix_cache?reset_external=true"
        return bool(json.loads(fetch(self.port, path, {}))["success"])


@dataclass(frozen=True)
class TimedFleet:
    """Engines that serve one run after another, since they take a minute to start."""

    launcher: Process
    engines: list[TimedEngine]

    def empty_caches(self) -> None:
        """Raise RuntimeError if an engine has ended or stays busy."""
        for engine in self.engines:
            self.launcher.wait_until(engine.empty_cache)

    def start_router(self, bed: Testbed, name: str, ports: list[int]) -> int | None:
        """Start a replica of a router on each port. Return an admin port if it is KVCA."""
        engines = [engine.port for engine in self.engines]
        urls = [f"http://{HOST}:{engine}" for engine in engines]
        if name in TUNED:
            TUNED[name].start(bed, engines, ports)
            return None
        if name in PROFILES:
            for port in ports:
                start_llm_d(bed, name, engines, CACHE_TOKENS, port)
            return None
        if not name.startswith("kvca"):
            start_rival(bed, name, urls, ports)
            return None
        flags = [f"--backend=e{i}={url}" for i, url in enumerate(urls)]
        if name == KV_EVENTS:
            flags += [
                f"--events=e{i}=tcp://{HOST}:{e.events},tcp://{HOST}:{e.replay}"
                for i, e in enumerate(self.engines)
            ]
        return start_kvca(bed, name, flags, ports)[0]


def require_own_network(parser: argparse.ArgumentParser, name: str) -> None:
    """Exit unless there is only loopback, since the engines' event sockets listen on all interfaces."""
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        parser.error(f"want a network with only loopback: run make versus RUN={name}")


def start_timed_fleet(
    bed: Testbed,
    default_flags: bool = False,
    count: int = ENGINES,
    flags: Sequence[str] = (),
    whole_metrics: bool = False,
) -> TimedFleet:
    """Start the engines. Raise RuntimeError if one fails."""
    engines = [TimedEngine(default_flags=default_flags) for _ in range(count)]
    return TimedFleet(launch_timed_engines(bed, engines, flags, whole_metrics), engines)


def launch_timed_engines(
    bed: Testbed,
    engines: list[TimedEngine],
    flags: Sequence[str],
    whole_metrics: bool = False,
) -> Process:
    """Start engines on their ports, and return their launcher. Raise RuntimeError if one fails."""
    launcher = bed.start(
        bed.tools / "vllm/bin/python",
        HERE / "timed_launcher.py",
        *(engine.arguments(bed.tools / "vllm/model", flags) for engine in engines),
        PYTHONPATH=f"{HERE}:{LAB / 'e2e'}:{LAB}",
        PYTHONPYCACHEPREFIX=str(bed.tools / "vllm/bytecode"),
        RAYON_NUM_THREADS="1",
        SCRIPTED_FLAGS=str(bed.scratch),
        TIMED_WHOLE_METRICS="1" if whole_metrics else "",
        VLLM_CACHE_ROOT=str(bed.tools / "vllm/cache"),
        VLLM_KV_EVENTS_USE_INT_BLOCK_HASHES="0",  # vllm-router wants whole hashes
    )
    for engine in engines:
        launcher.wait_until(engine.warm_up, ENGINE_START_SECONDS)
    return launcher
