"""Measures a table of readme_table.py: KVCA and other routers at their best, in front of real vLLM with a GPU's timing.

`make versus RUN=readme` and `make versus RUN=leads` run it in a network namespace. Each run has a new router and empty caches. The
exit code is 1 if a request failed, or if the machine was too busy for a run.
"""

import argparse
import json
import sys
from dataclasses import asdict, dataclass
from itertools import product

import versus_tenants
import versus_vllm
from gpu_models import LINEAR
from harness.processes import Testbed, testbed
from ratios import SEEDS, Run
from readme_table import COLUMNS, LEADS, ROWS, TABLES, TUNING, ReadmeResults
from report import append_run, begin_runs, new_parser, write_report
from tenant_clients import BATCHES
from tenant_results import Setup
from timed_fleet import TimedFleet, require_own_network, start_timed_fleet
from timed_workloads import TIMED_WORKLOADS
from tuned import TUNED
from workloads import KVCA_AUTO


@dataclass(frozen=True)
class Job:
    """What one run plays."""

    workload: str
    chunks: bool
    is_hybrid: bool
    router: str
    seed: int

    @property
    def engines(self) -> tuple[bool, bool, bool, tuple[str, ...]]:
        """Whether they serve a batch, in chunks, and with linear attention, and their further flags. Jobs that agree in all share their engines."""
        flags = TUNED[self.router].engine_flags if self.router in TUNED else ()
        if self.workload in TIMED_WORKLOADS:
            flags += TIMED_WORKLOADS[self.workload].engine_flags
        return self.workload in BATCHES, self.chunks, self.is_hybrid, flags


def list_jobs(args: argparse.Namespace) -> list[Job]:
    """Return each job once. Odd seeds reverse the routers, so that a drift of the machine favours none."""
    rows = TABLES[args.table].rows
    jobs = [
        Job(row.workload_of(router), row.chunks, row.is_hybrid, router, seed)
        for seed, row in product(args.seeds, (rows[name] for name in args.rows or rows))
        for router in (args.routers or row.routers)[:: -1 if seed % 2 else 1]
        if router.startswith(tuple(args.columns))
    ]
    return list(dict.fromkeys(jobs))


def measure(args: argparse.Namespace, bed: Testbed, fleet: TimedFleet, job: Job) -> Run:
    """Return the figures of one job. Raise RuntimeError if a program fails."""
    if job.workload not in BATCHES:
        return asdict(
            versus_vllm.measure(args, fleet, job.workload, job.router, job.seed)
        )
    setup = Setup(
        job.workload,
        "auto" if job.router == KVCA_AUTO else "",
        job.chunks,
        1,
        job.seed,
        job.router,
        streamed=False,
        goal_ms=0,
    )
    figures = versus_tenants.measure(bed, fleet, setup)
    figures["answer_seconds"] = figures.pop("chat_seconds")
    return figures


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = new_parser(__doc__, "readme-table")
    parser.set_defaults(recordings=None)
    add = parser.add_argument
    add("--table", choices=TABLES, default="full")
    rows = ROWS | LEADS
    add("--rows", nargs="+", choices=rows, default=[], help="default: the table's")
    add("--routers", nargs="+", choices=TUNING, help="to try in place of each row's")
    add("--columns", nargs="+", choices=COLUMNS, default=COLUMNS)
    add("--seeds", nargs="*", type=int, default=SEEDS, help="default: 0 to 4")
    args = parser.parse_args()
    table = TABLES[args.table]
    if not set(args.rows) <= set(table.rows):
        parser.error(f"--rows is {args.rows}: want some of {list(table.rows)}")
    require_own_network(parser, table.name)
    return args


def main() -> int:
    """Make the runs, write the report beside their file, and return the exit code."""
    args = parse_arguments()
    begin_runs(args)
    jobs = list_jobs(args)
    table = TABLES[args.table]
    timing = {"profile": table.profile}
    for engines in dict.fromkeys(job.engines for job in jobs):
        batch, chunks, is_hybrid, further_flags = engines
        flags = [f"--additional-config={json.dumps(timing)}", *further_flags]
        with testbed(args.tools, args.kvca) as bed:
            if is_hybrid:
                model = LINEAR.write(bed.tools / "vllm/model", bed.scratch)
                flags += [f"--model={model}", *(LINEAR.timed_flags or "").split()]
            if batch:
                fleet = versus_tenants.start_engines(
                    bed, chunks, "--scheduling-policy=priority", *flags
                )
            else:
                fleet = start_timed_fleet(bed, flags=flags)
            for job in jobs:
                if job.engines == engines:
                    figures = measure(args, bed, fleet, job)
                    append_run(args, asdict(job) | timing | figures)
    results = ReadmeResults(args.out, table)
    return write_report(args.out, results.table(), results.promises())


if __name__ == "__main__":
    sys.exit(main())
