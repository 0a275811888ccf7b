"""Runs README's rows on real vLLM engines that share one NVIDIA GPU, and checks what KVCA assumes about them.

`make versus RUN=gpu` runs it in a network namespace. Without a GPU, the engines are the timed ones.
The exit code is 1 if the engines' shares are unequal, if an engine or a request failed, or if the machine was too busy.
"""

import argparse
import multiprocessing
import shlex
import signal
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

import versus_readme
from gpu_caches import check_cache
from gpu_fleet import BorrowedFleet, GpuFleet, enable_loopback, gpu_fleet, gpu_name
from gpu_models import CACHE_KINDS
from gpu_results import GpuResults, check_shares
from gpu_rows import FLEETS, GPU_ROWS, PROGRAM_ROUTER, WORKLOADS, GpuJob, parse_jobs
from gpu_steps import compare_steps, fit_profile, read_steps, router_costs
from harness.processes import PORTS, START_SECONDS, testbed
from report import append_run, begin_runs, new_parser, write_report
from timed_fleet import TimedEngine, require_own_network
from timed_models import MODEL_SEEDS, recording_path, run_json
from timed_workloads import ENGINES, TIMED_WORKLOADS
from tuned import TUNED, behind_hash, program_scheduling
from workloads import LOAD_SECONDS

PORTS_OF_A_RUN = 40  # three replicas of llm-d take 18
RUN_SECONDS = 2 * LOAD_SECONDS  # after which a run's process is ended


def record(
    args: argparse.Namespace, key: dict[str, Any], measure: Callable[[], dict[str, Any]]
) -> None:
    """Add a measurement to the file of runs. If it fails, add its error, so that the others go on."""
    try:
        figures = measure()
    except Exception as error:
        traceback.print_exc()
        figures = {
            "error": traceback.format_exception_only(error)[0].split("\n")[0][-300:]
        }
    append_run(args, key | {"gpu": gpu_name()} | figures)


def check_caches(args: argparse.Namespace) -> None:
    """Check an engine of each kind of cache, side by side."""
    kinds = {name: CACHE_KINDS[name] for name in args.caches}
    if not gpu_name():
        kinds = {
            n: model for n, model in kinds.items() if model.timed_flags is not None
        }
    logs = args.logs / "caches"
    # The pool is left last, so that after Ctrl-C its threads end with their engines.
    with (
        ThreadPoolExecutor(len(CACHE_KINDS)) as pool,
        gpu_fleet(args.tools, args.kvca, logs, args.engine_flags) as fleet,
    ):
        checks = []
        for name, model in kinds.items():
            check = partial(check_cache, fleet, *fleet.launch(model, 1))
            key = {"part": "cache", "name": name}
            checks.append(pool.submit(record, args, key, check))
        for started in checks:
            started.result(RUN_SECONDS + START_SECONDS)


def measure_job(
    args: argparse.Namespace, fleet: GpuFleet, engines: list[TimedEngine], job: GpuJob
) -> dict[str, Any]:
    """Return the figures of one job on some of a fleet's engines. Raise RuntimeError if a program fails."""
    row = GPU_ROWS[job.row].row
    workload = row.workload_of(job.router)
    readme_job = versus_readme.Job(
        workload, row.chunks, row.is_hybrid, job.router, job.seed
    )
    with testbed(args.tools, args.kvca) as bed:
        # A batch's throughput is the sum of the meters in this directory.
        for engine in engines:
            meter = f"engine-{engine.port}.meter"
            (bed.scratch / meter).symlink_to(fleet.bed.scratch / meter)
        own = BorrowedFleet(fleet.processes[engines[0]], engines)
        args.recordings = args.logs / job.row
        return versus_readme.measure(args, bed, own, readme_job)


def record_job(
    args: argparse.Namespace, fleet: GpuFleet, engines: list[TimedEngine], job: GpuJob
) -> None:
    """Be the process of one run. Only run_jobs stops it, so that a second signal can't interrupt its cleanup."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with suppress(KeyboardInterrupt):
        key = {"part": "run"} | asdict(job)
        record(args, key, partial(measure_job, args, fleet, engines, job))


def run_jobs(args: argparse.Namespace, fleet: GpuFleet, jobs: list[GpuJob]) -> None:
    """Start each job in a process of its own, as soon as enough engines are free. Raise RuntimeError if an engine or a run hangs or ends."""
    running: dict[BaseProcess, tuple[list[TimedEngine], float]] = {}

    def wait_for_engines(count: int) -> list[TimedEngine]:
        while True:
            fleet.require_alive()
            live = [use for process, use in running.items() if process.is_alive()]
            if any(time.monotonic() > deadline for _, deadline in live):
                raise RuntimeError(f"a run has not ended after {RUN_SECONDS} s")
            busy = {engine for engines, _ in live for engine in engines}
            free = [engine for engine in fleet.processes if engine not in busy]
            if len(free) >= count:
                return free[:count]
            time.sleep(0.2)

    try:
        for job in jobs:
            engines = wait_for_engines(GPU_ROWS[job.row].engines)
            process = multiprocessing.get_context("fork").Process(
                target=record_job, args=(args, fleet, engines, job)
            )
            process.start()
            running[process] = engines, time.monotonic() + RUN_SECONDS
            for _ in range(PORTS_OF_A_RUN):  # the fork takes these
                next(PORTS)
        wait_for_engines(len(fleet.processes))
    finally:
        for started in running:
            started.terminate()
        for started in running:
            started.join(START_SECONDS)


def run_fleet(args: argparse.Namespace, name: str, jobs: list[GpuJob]) -> None:
    """Start one of FLEETS, check its shares, run its jobs, and fit its steps. Raise RuntimeError if an engine fails."""
    model, count = FLEETS[name].model, FLEETS[name].engines
    if not gpu_name():
        count = min(count, ENGINES)  # two cores have no time for more
    with gpu_fleet(args.tools, args.kvca, args.logs / name, args.engine_flags) as fleet:
        for engine in fleet.launch(model, count):
            fleet.wait_until_ready(engine)
        fleet.send_varied_requests()  # the engines compile their kernels on first use
        if count > 1:
            shares = fleet.divide_gpu()
            record(args, {"part": "shares", "name": name}, lambda: shares)
            are_equal = all(kept for kept, _ in check_shares(shares))
            if gpu_name() and not are_equal and not args.keep_going:
                return
        steps = partial(read_steps, fleet.bed.scratch, since=time.monotonic())
        fleet.send_varied_requests()
        costs = router_costs(fit_profile(steps()))
        start = partial(behind_hash, partial(program_scheduling, costs))
        TUNED[PROGRAM_ROUTER] = replace(TUNED[PROGRAM_ROUTER], start=start)
        record(args, {"part": "router-costs", "name": name}, lambda: costs)
        try:
            run_jobs(args, fleet, jobs)
        finally:
            key = {"part": "steps", "name": name}
            record(args, key, lambda: compare_steps(steps(), model.profile))


def simulate(kvca: Path, recording: Path) -> dict[str, Any]:
    """Return the mean answers that the simulator predicts from a recording alone, one for each of its seeds."""
    play = partial(run_json, kvca, "simulate", "--trace", recording, "--seed")
    with ThreadPoolExecutor(multiprocessing.cpu_count()) as pool:
        runs = [run for (run,) in pool.map(play, MODEL_SEEDS)]
    return {"answer_seconds": [round(run["last_token_s"]["mean"], 3) for run in runs]}


def simulate_recordings(args: argparse.Namespace, jobs: list[GpuJob]) -> None:
    """Simulate the jobs that have a recording: those of agents behind one node of KVCA."""
    for job in jobs:
        workload = GPU_ROWS[job.row].row.workload
        recording = recording_path(args.logs / job.row, workload, job.seed)
        if job.router == "kvca" and recording.exists():
            key = {"part": "simulation"} | asdict(job)
            record(args, key, partial(simulate, args.kvca, recording))


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = new_parser(__doc__, "versus-gpu" if gpu_name() else "versus-gpu-timed")
    add = parser.add_argument
    add("--caches", nargs="*", choices=CACHE_KINDS, default=[*CACHE_KINDS])
    add(
        "--rows",
        nargs="*",
        type=parse_jobs,
        default=[parse_jobs(name) for name in GPU_ROWS],
        metavar="ROW[:COLUMNS[:SEEDS]]",
        help=f"such as overload:kvca,llm-d:0,1. Default: five seeds of {', '.join(GPU_ROWS)}",
    )
    add("--engine-flags", type=shlex.split, default=[], help="further flags for vLLM")
    add("--keep-going", action="store_true", help="run rows on unequal shares too")
    args = parser.parse_args()
    args.logs = args.out.with_suffix(".logs")
    require_own_network(parser, "gpu")
    return args


def main() -> int:
    """Make the runs, write the report beside their file, and return the exit code."""
    args = parse_arguments()
    enable_loopback()
    begin_runs(args)
    print(f"The engines run on {gpu_name() or 'no GPU'}.", flush=True)
    TIMED_WORKLOADS.update(WORKLOADS)
    jobs = list(dict.fromkeys(job for selection in args.rows for job in selection))
    try:
        if args.caches:
            check_caches(args)
        for name in dict.fromkeys(GPU_ROWS[job.row].fleet for job in jobs):
            own = [job for job in jobs if GPU_ROWS[job.row].fleet == name]
            run_fleet(args, name, own)
            simulate_recordings(args, own)
    finally:
        results = GpuResults(args.out)
        code = write_report(args.out, results.table(), results.promises())
    return code


if __name__ == "__main__":
    sys.exit(main())
