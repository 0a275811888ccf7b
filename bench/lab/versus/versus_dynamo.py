"""Compares KVCA with the router of NVIDIA Dynamo, before Dynamo's mock engines.

`make versus RUN=dynamo` runs it in a network namespace. The routers of a workload run side by side, each
with four fresh engines, so that the machine's other load meets all alike. The exit code is 1 if
a request failed behind KVCA, or if the machine was too busy for a run.
"""

import argparse
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import asdict
from itertools import product

from mock_clients import Clients, wait_for_figures, write_script
from mock_fleet import start_mock_fleet
from mock_results import MockResults, MockRun
from mock_workloads import MOCK_WORKLOADS
from routers import SETTLE_SECONDS
from words import vocabulary

from harness.processes import testbed
from report import (
    append_run,
    begin_runs,
    new_parser,
    write_report,
)

MODEL = "mock"
ROUTERS = sorted({name for load in MOCK_WORKLOADS.values() for name in load.routers})


def measure(args: argparse.Namespace, name: str, seed: int) -> Iterator[MockRun]:
    """Play one workload through its routers. Raise RuntimeError if a program fails."""
    workload = MOCK_WORKLOADS[name]
    routers = [router for router in workload.routers if router in args.routers]
    if not routers:
        return
    with ExitStack() as stack:
        beds, fleets = {}, {}
        for router in routers:
            bed = stack.enter_context(testbed(args.tools / "dynamo", args.kvca, MODEL))
            beds[router] = bed
            fleets[router] = start_mock_fleet(bed, router, workload)
        words = vocabulary(bed)
        scripts = [write_script(session, words) for session in workload.sessions(seed)]
        time.sleep(SETTLE_SECONDS)
        plays = {}
        for router, fleet in fleets.items():
            clients = Clients(router, fleet.ports, MODEL, scripts, workload.concurrent)
            plays[router] = clients.start(beds[router])
        if workload.kill_seconds is not None:
            time.sleep(workload.kill_seconds)
            for fleet in fleets.values():
                fleet.kill_engine()
        for router, play in plays.items():
            figures = wait_for_figures(play)
            yield MockRun(name, router, seed, **figures)


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = new_parser(__doc__, "versus-dynamo")
    add = parser.add_argument
    add("--workloads", nargs="+", choices=MOCK_WORKLOADS, default=MOCK_WORKLOADS)
    add("--routers", nargs="+", choices=ROUTERS, default=ROUTERS)
    add("--seeds", nargs="*", type=int, default=[0, 1], help="default: 0 1")
    args = parser.parse_args()
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        # The mocker's event sockets listen on all interfaces.
        parser.error("want a network with only loopback: run make versus RUN=dynamo")
    return args


def main() -> int:
    """Make the runs, write the report beside their file, and return the exit code."""
    args = parse_arguments()
    begin_runs(args)
    for seed, name in product(args.seeds, args.workloads):
        for run in measure(args, name, seed):
            append_run(args, asdict(run))
    results = MockResults(args.out)
    return write_report(args.out, results.table(), results.promises())


if __name__ == "__main__":
    sys.exit(main())
