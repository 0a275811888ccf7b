"""Compares KVCA with least-request, smg, vllm-router and llm-d, in front of real vLLM with a GPU's timing.

`make versus RUN=vllm` runs it in a network namespace. Each run has a new router and empty caches. The
simulator then plays KVCA's recordings. The exit code is 1 if a request failed, if status had a
false finding, or if the machine was too busy for a run.

The simulator is told the speeds that a recording does not show.
"""

import argparse
import json
import signal
import sys
import time
from dataclasses import asdict
from itertools import chain, cycle, product
from pathlib import Path
from statistics import mean
from typing import Any

from mock_clients import wait_for_figures, write_script
from routers import SETTLE_SECONDS
from timed_clients import TimedClients
from timed_fleet import MODEL, TimedFleet, require_own_network, start_timed_fleet
from timed_models import check_simulator, recording_path
from timed_results import TimedResults, TimedRun
from timed_workloads import TIMED_WORKLOADS
from words import read_vocabulary
from workloads import LOAD_SECONDS

from harness.processes import (
    HOST,
    PORTS,
    START_SECONDS,
    Process,
    Testbed,
    fetch,
    testbed,
)
from report import (
    append_run,
    begin_runs,
    new_parser,
    write_report,
)

ROUTERS = sorted({name for load in TIMED_WORKLOADS.values() for name in load.routers})
WATCH_SECONDS = 1  # between two looks at an engine and at KVCA's findings


def start_recorder(bed: Testbed, admin: int, path: Path) -> Process:
    """Record a node's traffic, in place of an earlier recording."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    return bed.start(bed.kvca, "record", f"--admin={HOST}:{admin}", f"--output={path}")


def watch_run(fleet: TimedFleet, admin: int | None, clients: Process) -> dict[str, Any]:
    """Watch the engines, and KVCA if it has an admin port, until the clients end.

    Return the fields that TimedRun adds.
    """
    kinds: set[str] = set()
    lags_ms = []
    deadline = time.monotonic() + LOAD_SECONDS
    for engine in cycle(fleet.engines):
        lags_ms.append(engine.time_empty_request())
        if admin:
            status = json.loads(fetch(admin, "/cluster/status"))
            kinds.update(finding["kind"] for finding in status.get("findings") or [])
        if clients.child.poll() is not None or time.monotonic() > deadline:
            break
        time.sleep(WATCH_SECONDS)
    # The longest is left out: a router that sends a whole burst to one engine blocks it on an idle machine too.
    lag_ms = mean(sorted(lags_ms)[:-1] or lags_ms)
    return {"findings": sorted(kinds), "engine_lag_ms": round(lag_ms, 1)}


def measure(
    args: argparse.Namespace, fleet: TimedFleet, name: str, router: str, seed: int
) -> TimedRun:
    """Play one workload through one router. Raise RuntimeError if a program fails."""
    workload = TIMED_WORKLOADS[name]
    words = read_vocabulary(args.tools / "vllm/model")
    scripts = [write_script(session, words) for session in workload.sessions(seed)]
    fleet.empty_caches()
    with testbed(args.tools, args.kvca, MODEL) as bed:
        ports = [next(PORTS) for _ in range(workload.replicas)]
        admin = fleet.start_router(bed, router, ports)
        recorder = None
        if args.recordings and admin and router == "kvca" and workload.replicas == 1:
            path = recording_path(args.recordings, name, seed)
            recorder = start_recorder(bed, admin, path)
        time.sleep(SETTLE_SECONDS)
        clients = TimedClients(router, ports, MODEL, scripts, 0, workload.tools)
        play = clients.start(bed)
        figures = watch_run(fleet, admin, play)
        figures |= wait_for_figures(play)
        if recorder:
            recorder.child.send_signal(signal.SIGINT)
            recorder.finish(START_SECONDS)
    return TimedRun(name, router, seed, **figures)


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = new_parser(__doc__, "versus-vllm")
    add = parser.add_argument
    add("--recordings", type=Path, default="bin/versus-vllm", help="their folder")
    add("--workloads", nargs="+", choices=TIMED_WORKLOADS, default=TIMED_WORKLOADS)
    add("--routers", nargs="+", choices=ROUTERS, default=ROUTERS)
    add("--seeds", nargs="*", type=int, default=[0, 1], help="default: 0 1")
    args = parser.parse_args()
    require_own_network(parser, "vllm")
    return args


def main() -> int:
    """Make the runs, write the report beside their file, and return the exit code."""
    args = parse_arguments()
    begin_runs(args)
    # Every other seed reverses the routers' order, so that a drift of the machine favours none.
    runs = [
        (name, router, seed)
        for seed, name in product(args.seeds, args.workloads)
        for router in TIMED_WORKLOADS[name].routers[:: -1 if seed % 2 else 1]
        if router in args.routers
    ]
    if runs:
        with testbed(args.tools, args.kvca) as bed:
            fleet = start_timed_fleet(bed)
            for run in runs:
                append_run(args, asdict(measure(args, fleet, *run)))
    results = TimedResults(args.out)
    simulator = check_simulator(results, args.kvca, args.recordings)
    return write_report(args.out, results.table(), chain(results.promises(), simulator))


if __name__ == "__main__":
    sys.exit(main())
