"""Reads the load that vLLM, SGLang and llama.cpp report in their metrics."""

import re
import time
from dataclasses import dataclass
from statistics import mean

from harness.processes import START_SECONDS, fetch

# Patterns of each engine's series. SGLang's usual counters of tokens move only when a request ends.
SERIES = {
    "running": "vllm:num_requests_running|sglang:num_running_reqs|llamacpp:requests_processing",
    "waiting": "vllm:num_requests_waiting|sglang:num_queue_reqs|llamacpp:requests_deferred",
    "usage": "vllm:kv_cache_usage_perc|sglang:token_usage",
    "preempted": "vllm:num_preemptions_total|sglang:num_retracted_requests_total",
    "prompt": "vllm:prompt_tokens_total|sglang:realtime_tokens_total.*prefill_.*}|llamacpp:prompt_tokens_total",
    "output": "vllm:generation_tokens_total|sglang:realtime_tokens_total.*decode.*}|llamacpp:tokens_predicted_total",
}


@dataclass(frozen=True)
class Reading:
    """The metrics of all engines at one time of time.monotonic."""

    at: float
    pages: str

    def values(self, name: str) -> list[float]:
        """Return one of SERIES for each engine and rank that has it."""
        line = rf"^(?:{SERIES[name]})(?:\{{.*\}})? (\S+)"
        return [float(value) for value in re.findall(line, self.pages, re.MULTILINE)]

    def growth(self, name: str, earlier: "Reading") -> int:
        """Return by how much a counter has grown on all engines."""
        return round(sum(self.values(name)) - sum(earlier.values(name)))

    def describe(self, earlier: "Reading") -> str:
        """Return one line with each rank's gauges, and the growth of the counters."""
        parts = []
        for name in ("running", "waiting", "usage"):
            form = "4.0%" if name == "usage" else "3.0f"
            parts.append(
                " ".join([name, *(format(v, form) for v in self.values(name))])
            )
        for name in ("prompt", "output", "preempted"):
            parts.append(f"{name} {self.growth(name, earlier):<+6}")
        return " | ".join(parts)


def read_gauges(ports: list[int]) -> Reading:
    """Ask each engine. Raise OSError if one fails."""
    return Reading(time.monotonic(), "".join(fetch(port, "/metrics") for port in ports))


def await_idle(ports: list[int]) -> None:
    """Wait until no engine has a request. Raise RuntimeError if one stays busy."""
    for _ in range(START_SECONDS):
        reading = read_gauges(ports)
        if not any(reading.values("running") + reading.values("waiting")):
            return
        time.sleep(1)
    raise RuntimeError(
        f"engines without clients stay busy: {reading.describe(reading)}"
    )


def gauge_figures(readings: list[Reading], begin: float) -> dict[str, float]:
    """Return the means from begin on, and the peak and the preemptions of all readings."""
    measured = [reading for reading in readings if reading.at >= begin]
    figures = {
        name: round(mean(sum(reading.values(name)) for reading in measured), 1)
        for name in ("running", "waiting")
    }
    if usages := [usage for reading in measured for usage in reading.values("usage")]:
        peak = max(usage for reading in readings for usage in reading.values("usage"))
        figures["usage_percent"] = round(100 * mean(usages))
        figures["peak_percent"] = round(100 * peak)
        figures["preempted"] = readings[-1].growth("preempted", readings[0])
    return figures
