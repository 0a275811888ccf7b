"""Compares routers before real engines: aiperf -> nginx -> router -> llama.cpp or Ollama.

`make versus` runs it in a network namespace. Each run has fresh engines. The exit code is 1 if
KVCA breaks a promise.
"""

import argparse
import itertools
import json
import os
import signal
import sys
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory

from engines import Engine, start_llama, start_ollama
from processes import Testbed
from results import Results, Run
from routers import start_balancer, start_router
from workloads import ALL, WORKLOADS, Workload, play


def start_fleet(bed: Testbed, workload: Workload) -> list[Engine]:
    """Start the workload's engines. Raise RuntimeError on a single core."""
    cores = [str(core) for core in sorted(os.sched_getaffinity(0))]
    if len(cores) < 2:
        raise RuntimeError("this machine has one core: want two or more")
    places = cores[:2] if workload.pinned else [",".join(cores)] * 4
    if workload.ollama:
        return [start_ollama(bed, place) for place in places]
    return [start_llama(bed, place, workload.llama_flags) for place in places]


def measure(bed: Testbed, name: str, router: str, seed: int) -> Run:
    """Play one workload through one router."""
    engines = start_fleet(bed, WORKLOADS[name])
    ports = [engine.port for engine in engines]
    if WORKLOADS[name].ollama and not router.startswith("kvca"):
        # The rivals accept no server without /health, so an nginx answers that for each.
        ports = [start_balancer(bed, [port]) for port in ports]
    port = start_router(bed, router, ports)
    before = {engine.port: engine.computed() for engine in engines}
    records = play(bed, port, WORKLOADS[name], seed)
    computed = [engine.computed() - before[engine.port] for engine in engines]
    answers = [record["metrics"] for record in records if not record.get("error")]
    ttft = mean(answer["time_to_first_token"]["value"] for answer in answers)
    failed = len(records) - len(answers)
    return Run(name, router, seed, len(records), failed, computed, round(ttft))


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--tools", type=Path, required=True, help="the folder of install.sh")
    add("--kvca", type=Path, default="bin/kvca")
    add("--out", type=Path, default="bench/results/versus.jsonl")
    add("--workloads", nargs="+", choices=WORKLOADS, default=WORKLOADS)
    add("--routers", nargs="+", choices=ALL, default=ALL)
    add("--seeds", nargs="*", type=int, default=[1, 2, 3])
    add("--append", action="store_true", help="keep the other runs that --out has")
    return parser.parse_args()


def main() -> int:
    """Make the runs, write the report beside their file, and return the exit code."""
    args = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    runs = itertools.product(args.seeds, args.workloads, args.routers)
    with args.out.open("a" if args.append else "w") as out:
        for seed, name, router in runs:
            if router not in WORKLOADS[name].routers:
                continue
            with TemporaryDirectory() as scratch, ExitStack() as cleanup:
                bed = Testbed(
                    args.tools.resolve(), args.kvca.resolve(), Path(scratch), cleanup
                )
                run = measure(bed, name, router, seed)
            print(run, flush=True)
            print(json.dumps(asdict(run)), file=out, flush=True)
    results = Results(args.out)
    promises = list(results.promises())
    verdicts = [f"* {'kept' if kept else 'BROKEN'}: {text}" for kept, text in promises]
    report = "\n".join(["# make versus", "", *results.table(), "", *verdicts, ""])
    args.out.with_suffix(".md").write_text(report)
    print(report)
    return 0 if all(kept for kept, _ in promises) else 1


if __name__ == "__main__":
    sys.exit(main())
