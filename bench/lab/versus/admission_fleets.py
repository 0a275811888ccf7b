"""Starts each kind of engine on which admission is measured."""

import json
import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from engines import flush_sglang, start_llama, start_sglang
from tenant_meter import METER_FLAG
from timed_fleet import ENGINE_START_SECONDS, start_timed_fleet

from harness.processes import HOST, PORTS, Testbed, fetch

# An engine that really computes gets one core, and leaves the others to the gateway and the clients.
ENGINE_CORE = str(max(os.sched_getaffinity(0)))


@dataclass(frozen=True)
class RunningEngines:
    """Running engines, which serve one run after another."""

    ports: list[int]
    empty_caches: Callable[[], None] = lambda: None
    # The seconds of steps that all ranks can do in a second. 0 if they really compute.
    gpu_rate: int = 0


@dataclass(frozen=True)
class TimedVLLM:
    """Real vLLM with a GPU's timing, and with no flag that helps a router."""

    engines: int = 1
    ranks: int = 1
    speedup: int = 1
    layout: str = ""  # one of timed_layouts.py
    flags: str = ""
    profile: str = ""  # one of profiles.json, in place of gpu_timing.py

    def start(self, bed: Testbed) -> RunningEngines:
        """Start the engines. Raise RuntimeError if one fails."""
        config = json.dumps(
            {"speedup": self.speedup, "layout": self.layout, "profile": self.profile}
        )
        flags = [METER_FLAG, f"--additional-config={config}", *self.flags.split()]
        flags.append(f"--data-parallel-size={self.ranks}")
        fleet = start_timed_fleet(
            bed, default_flags=True, count=self.engines, flags=flags
        )
        ports = [engine.port for engine in fleet.engines]
        return RunningEngines(
            ports, fleet.empty_caches, self.engines * self.ranks * self.speedup
        )


def start_one_sglang(bed: Testbed) -> RunningEngines:
    """Start SGLang with a tiny model."""
    (engine,) = start_sglang(bed, [ENGINE_CORE])
    return RunningEngines([engine.port], partial(flush_sglang, engine))


def start_shared_context(bed: Testbed) -> RunningEngines:
    """Start llama.cpp with its default slots: four that share one context."""
    return RunningEngines([start_llama(bed, ENGINE_CORE, "--parallel -1").port])


def start_embedder(bed: Testbed) -> RunningEngines:
    """Start an unchanged vLLM with a real embedding model, which has no KV cache."""
    port = next(PORTS)
    program = ["taskset", "-c", ENGINE_CORE, bed.tools / "vllm/bin/python"]
    program += ["-m", "vllm.entrypoints.openai.api_server", "--model"]
    options = f"""--host {HOST} --port {port} --served-model-name {bed.model}
        --dtype float32 --enforce-eager --disable-uvicorn-access-log"""
    server = bed.start(
        *program,
        bed.tools / "vllm/embedder",
        *options.split(),
        GLOO_SOCKET_IFNAME="lo",
        HF_HUB_OFFLINE="1",
        PYTHONPYCACHEPREFIX=str(bed.tools / "vllm/bytecode"),
        TORCHDYNAMO_DISABLE="1",
        VLLM_CACHE_ROOT=str(bed.tools / "vllm/cache"),
        VLLM_CPU_KVCACHE_SPACE="1",
        VLLM_CPU_OMP_THREADS_BIND="nobind",
        VLLM_HOST_IP=HOST,
        VLLM_NO_USAGE_STATS="1",
    )
    body = {"model": bed.model, "input": "Hello"}
    server.wait_until(
        partial(fetch, port, "/v1/embeddings", body), ENGINE_START_SECONDS
    )
    return RunningEngines([port])
