"""Compares routers before real engines: clients -> nginx -> router -> llama.cpp, Ollama or SGLang.

`make versus RUN=tiny` runs it in a network namespace. Each run has a fresh router and empty caches. The exit
code is 1 if a request failed behind KVCA.
"""

import argparse
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, replace
from statistics import mean

from answers import ask
from engines import (
    SGLANG_MODEL,
    Engine,
    flush_sglang,
    start_llama,
    start_ollama,
    start_sglang,
)
from harness.processes import MODEL, Testbed, executable, testbed
from report import (
    append_run,
    begin_runs,
    new_parser,
    write_report,
)
from results import Results, Run
from routers import start_balancer, start_router
from sessions import converse
from workloads import (
    EARLIER,
    FEW_AT_ONCE,
    FEW_SESSIONS,
    LONG_ANSWERS,
    WORKLOADS,
    Workload,
    play,
)

ROUTERS = sorted({router for load in WORKLOADS.values() for router in load.routers})


def start_fleet(bed: Testbed, workload: Workload) -> list[Engine]:
    """Start the workload's engines. Raise RuntimeError on a single core."""
    cores = [str(core) for core in sorted(os.sched_getaffinity(0))]
    if len(cores) < 2:
        raise RuntimeError("this machine has one core: want two or more")
    places = cores[:2] if workload.pinned else [",".join(cores)] * 4
    if workload.sglang:
        return start_sglang(bed, places)
    if workload.ollama:
        return [start_ollama(bed, place) for place in places]
    return [start_llama(bed, place, workload.llama_flags) for place in places]


def reset_sglang(bed: Testbed, engines: list[Engine]) -> None:
    """Give each engine the same few requests, then empty its cache.

    Without them, an engine that the previous router left idle would start colder than the other.
    They also have a hit, before which SGLang reports no cached tokens.
    """
    warmup = replace(LONG_ANSWERS, concurrent=2, turns=2, answer=8)

    def reset(engine: Engine) -> None:
        if None in ask(bed, engine.port, warmup, seed=0):
            raise RuntimeError(
                f"warm up the engine on port {engine.port}: a request failed"
            )
        flush_sglang(engine)

    with ThreadPoolExecutor(len(engines)) as pool:
        list(pool.map(reset, engines))


def send_load(
    bed: Testbed, port: int, workload: Workload, seed: int
) -> tuple[int, list[float], list[float]]:
    """Return the number of requests, and the milliseconds to the last and first tokens."""
    if workload.sglang:
        clients = converse if workload.overload else ask
        times = clients(bed, port, workload, seed)
        return len(times), [taken for taken in times if taken is not None], []
    records = play(bed, port, workload, seed)
    answers = [record["metrics"] for record in records if not record.get("error")]
    last = [answer["request_latency"]["value"] for answer in answers]
    first = [answer["time_to_first_token"]["value"] for answer in answers]
    return len(records), last, first


def measure(
    bed: Testbed, engines: list[Engine], name: str, router: str, seed: int
) -> Run:
    """Play one workload through one router. Raise RuntimeError if no request is answered."""
    workload = WORKLOADS[name]
    ports = [engine.port for engine in engines]
    if workload.ollama and not router.startswith("kvca"):
        # The rivals accept no server without /health, so an nginx answers that for each.
        ports = [start_balancer(bed, [port]) for port in ports]
    if workload.sglang:
        reset_sglang(bed, engines)
    port = start_router(bed, router, ports)
    before = {engine.port: engine.computed() for engine in engines}
    if router == FEW_AT_ONCE:
        workload = replace(workload, concurrent=FEW_SESSIONS)
    start = time.monotonic()
    requests, last, first = send_load(bed, port, workload, seed)
    seconds = round(time.monotonic() - start, 1)
    if not last:
        raise RuntimeError(f"{name}: {router} answered none of {requests} requests")
    computed = [engine.computed() - before[engine.port] for engine in engines]
    failed = requests - len(last)
    ttft = round(mean(first)) if first else None
    answer = round(mean(last))
    return Run(name, router, seed, requests, failed, computed, ttft, answer, seconds)


def schedule(args: argparse.Namespace, workload: Workload) -> list[tuple[str, int]]:
    """Return the router and seed of each run.

    Every other seed reverses the routers' order, so a machine that gets slower or faster favours
    none of them over two seeds.
    """
    routers = [router for router in workload.routers if router in args.routers]
    if args.earlier:
        routers.append(EARLIER)
    runs = []
    for seed in workload.seeds if args.seeds is None else args.seeds:
        runs += [(router, seed) for router in routers]
        routers.reverse()
    return runs


def run_workload(args: argparse.Namespace, name: str) -> None:
    """Append the workload's runs to --out. Only SGLang, which starts slowly, serves several."""
    workload = WORKLOADS[name]
    runs = schedule(args, workload)
    model = SGLANG_MODEL if workload.sglang else MODEL
    with testbed(args.tools, args.kvca, model) as shared:
        reused = start_fleet(shared, workload) if workload.sglang and runs else []
        for router, seed in runs:
            kvca = args.earlier if router == EARLIER else args.kvca
            with testbed(args.tools, kvca, model) as bed:
                engines = reused or start_fleet(bed, workload)
                run = measure(bed, engines, name, router, seed)
            append_run(args, asdict(run))


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = new_parser(__doc__, "versus")
    add = parser.add_argument
    add("--earlier", type=executable, help=f"another kvca binary, to run as {EARLIER}")
    add("--workloads", nargs="+", choices=WORKLOADS, default=WORKLOADS)
    add("--routers", nargs="+", choices=ROUTERS, default=ROUTERS)
    add("--seeds", nargs="*", type=int, help="default: those of each workload")
    return parser.parse_args()


def main() -> int:
    """Make the runs, write the report beside their file, and return the exit code."""
    args = parse_arguments()
    begin_runs(args)
    for name in args.workloads:
        run_workload(args, name)
    results = Results(args.out)
    return write_report(args.out, results.table(), results.promises())


if __name__ == "__main__":
    sys.exit(main())
