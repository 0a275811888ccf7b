"""Runs kvca bench against nginx with least_conn, on timed vLLM engines with default flags.

It fails unless KVCA is better within ten minutes, no request fails, and the reported hit rates
match counters of the engines that this script reads itself.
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
from machine_load import cpu_ticks
from processes import HOST, Testbed, executable, fetch, testbed
from routers import start_balancer
from timed_fleet import MODEL, start_timed_fleet

DURATION_SECONDS = 600  # the command's default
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


def run_bench(bed: Testbed, ports: list[int]) -> tuple[Any, list[Lookups]]:
    """Return the report, and each side's lookups. Raise RuntimeError if the command fails."""
    nginx = start_balancer(bed, ports, "least_conn")
    command = [str(bed.kvca), "bench", "--json", f"--against=http://{HOST}:{nginx}"]
    command += [f"--backend=e{i}=http://{HOST}:{port}" for i, port in enumerate(ports)]
    pipe = subprocess.PIPE
    bench = subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True)
    bed.cleanup.callback(bench.kill)
    watchdog = Timer(2 * DURATION_SECONDS, bench.kill)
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


def measure(bed: Testbed) -> dict[str, Any]:
    """Return the report with what was measured beside it."""
    fleet = start_timed_fleet(bed, default_flags=True)
    start = time.monotonic()
    idle_before, ticks_before = cpu_ticks()
    report, lookups = run_bench(bed, [engine.port for engine in fleet.engines])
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
    checks = {
        f"the verdict is {report['verdict']}": report["verdict"] == "better",
        f"the run took {seconds} s": seconds <= DURATION_SECONDS,
    }
    for side, counted in zip(report["sides"], result["counted_hit_rates"], strict=True):
        name, shown = side["name"], side["hit_rate"]
        close = abs(shown - counted) <= HIT_RATE_TOLERANCE
        checks[f"{name}: {shown:.1%} hits, and {counted:.1%} by the engines"] = close
        checks[f"{name}: {side['failed']} failed"] = side["failed"] == 0
    return checks


def main() -> None:
    """Run, write the result, and print the checks."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tools", type=Path, required=True, help="install.sh's folder")
    parser.add_argument("--kvca", type=executable, default="bin/kvca")
    parser.add_argument("--out", type=Path, default="bin/versus-bench.json")
    options = parser.parse_args()
    with testbed(options.tools, options.kvca, MODEL) as bed:
        result = measure(bed)
    options.out.write_text(json.dumps(result, indent=2) + "\n")
    checks = judge(result)
    for text, holds in checks.items():
        print("ok" if holds else "BROKEN", text)
    sys.exit(not all(checks.values()))


if __name__ == "__main__":
    main()
