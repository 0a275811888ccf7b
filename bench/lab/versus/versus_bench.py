"""Runs kvca bench against nginx with least_conn, on timed vLLM engines with default flags.

It has a run for each of KVCA's leads. It fails unless KVCA is better in each, within the duration
that the command announces, no request fails, and the reported hit rates match counters of the
engines that this script reads itself.
"""

import argparse
import json
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from threading import Timer
from typing import Any

from engines import total
from harness.processes import HOST, Testbed, executable, fetch, testbed
from machine_load import cpu_ticks
from routers import start_balancer
from timed_fleet import MODEL, TimedFleet, start_timed_fleet
from timed_workloads import ENGINES

# The flags of kvca bench, by the name of the run.
RUNS = {
    "too-many-agents": ["--workload=too-many-agents"],
    "chats-and-batch": ["--workload=chats-and-batch"],
    "three-nodes": ["--workload=agents", "--nodes=3"],
}
WATCHDOG_SECONDS = 2 * 3600  # twice the most that a run announces on these engines
HIT_RATE_TOLERANCE = 0.02


@dataclass
class Lookups:
    """Prompt tokens that engines have looked up in their prefix caches, and found there."""

    queries: int = 0
    hits: int = 0


def read_lookups(ports: list[int]) -> Lookups:
    """Sum the counters of all engines."""
    metrics = "".join(fetch(port, "/metrics") for port in ports)
    return Lookups(
        total(r"^vllm:prefix_cache_queries_total\{.*\} (\S+)", metrics),
        total(r"^vllm:prefix_cache_hits_total\{.*\} (\S+)", metrics),
    )


def run_bench(
    bed: Testbed, ports: list[int], flags: list[str]
) -> tuple[Any, list[Lookups]]:
    """Return the report, and each side's lookups. Raise RuntimeError if the command fails."""
    nginx = start_balancer(bed, ports, "least_conn")
    command = [str(bed.kvca), "bench", "--json", f"--against=http://{HOST}:{nginx}"]
    command += [f"--backend=e{i}=http://{HOST}:{port}" for i, port in enumerate(ports)]
    pipe = subprocess.PIPE
    bench = subprocess.Popen(command + flags, stdout=pipe, stderr=pipe, text=True)
    bed.cleanup.callback(bench.kill)
    watchdog = Timer(WATCHDOG_SECONDS, bench.kill)
    watchdog.start()
    bed.cleanup.callback(watchdog.cancel)
    sides, before = [Lookups(), Lookups()], Lookups()
    for line in bench.stderr or []:
        print(line, end="", flush=True)
        if line.startswith("Load:"):
            before = read_lookups(ports)
        elif line.startswith("finished round"):
            side, after = sides[", kvca:" not in line], read_lookups(ports)
            side.queries += after.queries - before.queries
            side.hits += after.hits - before.hits
            before = after
    report = bench.communicate()[0]
    if bench.returncode != 0:
        raise RuntimeError(f"kvca bench exits with {bench.returncode}")
    return json.loads(report), sides


def measure(bed: Testbed, fleet: TimedFleet, flags: list[str]) -> dict[str, Any]:
    """Return the report with what was measured beside it."""
    start = time.monotonic()
    idle_before, ticks_before = cpu_ticks()
    report, lookups = run_bench(bed, [engine.port for engine in fleet.engines], flags)
    idle, ticks = cpu_ticks()
    busy = 1 - (idle - idle_before) / (ticks - ticks_before)
    return {
        "seconds": round(time.monotonic() - start),
        "machine_busy_percent": round(100 * busy),
        "counted_hit_rates": [side.hits / side.queries for side in lookups],
        "report": report,
    }


def judge(result: dict[str, Any]) -> dict[str, bool]:
    """Return each check's text, and whether it holds."""
    report, seconds = result["report"], result["seconds"]
    announced = report["duration_s"]
    checks = {
        f"the verdict is {report['verdict']}": report["verdict"] == "better",
        f"the run took {seconds} of {announced} s": seconds <= announced,
    }
    for side, counted in zip(report["sides"], result["counted_hit_rates"], strict=True):
        name, shown = side["name"], side["hit_rate"]
        close = abs(shown - counted) <= HIT_RATE_TOLERANCE
        checks[f"{name}: {shown:.1%} hits, and {counted:.1%} by the engines"] = close
        failed = side["failed"] + side.get("batch", {}).get("failed", 0)
        checks[f"{name}: {failed} failed"] = failed == 0
    return checks


def main() -> None:
    """Run, write the result, and print the checks."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tools", type=Path, required=True, help="install.sh's folder")
    parser.add_argument("--kvca", type=executable, default="bin/kvca")
    parser.add_argument("--out", type=Path, default="bin/versus-bench.json")
    parser.add_argument("--runs", nargs="+", choices=RUNS, default=list(RUNS))
    parser.add_argument("--engines", type=int, choices=range(2, 9), default=ENGINES)
    options = parser.parse_args()
    results = {}
    with testbed(options.tools, options.kvca, MODEL) as bed:
        fleet = start_timed_fleet(bed, default_flags=True, count=options.engines)
        for name in options.runs:
            results[name] = measure(bed, fleet, RUNS[name])
            options.out.write_text(json.dumps(results, indent=2) + "\n")
    checks = {
        f"{name}: {text}": holds
        for name, result in results.items()
        for text, holds in judge(result).items()
    }
    for text, holds in checks.items():
        print("ok" if holds else "BROKEN", text)
    sys.exit(not all(checks.values()))


if __name__ == "__main__":
    main()
