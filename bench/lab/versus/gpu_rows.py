"""The fleets on one GPU, and the rows that each runs: README's, and two for a single engine."""

import argparse
from dataclasses import dataclass, replace
from functools import partial

from gpu_models import DENSE, LARGE, LINEAR, Model
from ratios import SEEDS
from readme_table import COLUMNS, LEADS, Row
from timed_workloads import ENGINES, TimedWorkload, agents
from versus_tenants import ENGINES as BATCH_ENGINES

# The burst of README's table, with one engine's part of its 72 agents.
SINGLE_BURST = "too-many-agents-for-one"
WORKLOADS = {
    SINGLE_BURST: TimedWorkload(partial(agents, count=18, turns=4), tools=True)
}
# versus_gpu.py tells this router the step times that it has measured.
PROGRAM_ROUTER = "vllm-router-programs"
BURST_ROUTERS = ("kvca", "llm-d-thunder-3s-100", PROGRAM_ROUTER, "nginx-hash")


@dataclass(frozen=True)
class EqualEngines:
    """Equal engines that share the GPU."""

    model: Model
    engines: int


# Eight engines serve two runs of agents side by side, or four runs with a batch.
FLEETS = {
    "shared": EqualEngines(DENSE, 2 * ENGINES),
    "linear": EqualEngines(LINEAR, 2 * ENGINES),
    "whole": EqualEngines(LARGE, 1),
}


@dataclass(frozen=True)
class GpuRow:
    """A row, and the engines of each of its runs."""

    row: Row
    fleet: str  # one of FLEETS
    engines: int


BURST = replace(LEADS["overload"], routers=BURST_ROUTERS)
GPU_ROWS = {
    "overload": GpuRow(BURST, "shared", ENGINES),
    "long": GpuRow(LEADS["long"], "shared", BATCH_ENGINES),
    "unnamed": GpuRow(LEADS["unnamed"], "shared", ENGINES),
    "overload-replicas": GpuRow(
        replace(LEADS["overload-replicas"], routers=BURST_ROUTERS), "shared", ENGINES
    ),
    "overload-whole": GpuRow(replace(BURST, workload=SINGLE_BURST), "whole", 1),
    "long-whole": GpuRow(LEADS["long"], "whole", 1),
    "hybrid": GpuRow(LEADS["hybrid"], "linear", ENGINES),
}


@dataclass(frozen=True)
class GpuJob:
    """What one run plays."""

    row: str  # one of GPU_ROWS
    router: str
    seed: int


def parse_jobs(selection: str) -> list[GpuJob]:
    """Read an argument ROW[:COLUMNS[:SEEDS]]. Odd seeds reverse the routers, so that a drift of the machine favours none."""
    name, _, rest = selection.partition(":")
    column_list, _, seed_list = rest.partition(":")
    if name not in GPU_ROWS:
        raise argparse.ArgumentTypeError(f"row {name!r}: want one of {list(GPU_ROWS)}")
    routers = GPU_ROWS[name].row.routers
    if column_list:
        columns = tuple(column_list.split(","))
        known = [c for c in COLUMNS if any(r.startswith(c) for r in routers)]
        if not set(columns) <= set(known):
            raise argparse.ArgumentTypeError(f"{selection}: want columns of {known}")
        routers = tuple(router for router in routers if router.startswith(columns))
    seeds = [int(seed) for seed in seed_list.split(",")] if seed_list else SEEDS
    return [
        GpuJob(name, router, seed)
        for seed in seeds
        for router in routers[:: -1 if seed % 2 else 1]
    ]
