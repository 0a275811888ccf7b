"""The results on mock engines: their file, their table, and the promises that they must keep."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import mean

from mock_workloads import MOCK_WORKLOADS
from report import MOST_LAG_MS, at_most, read_runs, table_head, table_row

MOST_TIME = (
    1.03  # of KVCA's mean answer, as a multiple of that of Dynamo's best setting
)
# The table's columns with a mean of the seeds: the field of MockRun, and its digits.
MEANS = {
    "answer, s": ("answer_seconds", 2),
    "p90, s": ("p90_seconds", 1),
    "TTFT, s": ("ttft_seconds", 2),
    "cached, %": ("cached_percent", 0),
    "done, s": ("seconds", 0),
    "CPU busy, %": ("busy_percent", 0),
    "timer lag, ms": ("lag_ms", 0),
}


@dataclass(frozen=True)
class MockRun:
    """One router on one workload with one seed. Times are of the requests that were answered."""

    workload: str
    router: str
    seed: int
    requests: int
    failed: int
    answer_seconds: float  # the mean, to the last token
    p90_seconds: float
    ttft_seconds: float  # the mean
    cached_percent: float  # of the prompt tokens
    seconds: float  # until all work is done
    busy_percent: float  # see MachineLoad
    lag_ms: float


class MockResults:
    """The latest run of each workload, router and seed in a file of JSON lines."""

    def __init__(self, path: Path) -> None:
        runs = [MockRun(**run) for run in read_runs(path)]
        self.runs = {(run.workload, run.router, run.seed): run for run in runs}

    def select(self, workload: str, router: str) -> dict[int, MockRun]:
        """Return the runs by seed, in the order of the seeds."""
        keys = sorted(key for key in self.runs if key[:2] == (workload, router))
        return {key[2]: self.runs[key] for key in keys}

    def table(self) -> Iterator[str]:
        """Yield what was measured, and a Markdown table."""
        yield "KVCA and Dynamo, before Dynamo's mock engines. llm-d was not run."
        yield ""
        header = ["workload", "router", "answer by seed, s", "failed", *MEANS]
        yield table_head(header)
        for name, workload in MOCK_WORKLOADS.items():
            for router in workload.routers:
                if runs := list(self.select(name, router).values()):
                    yield table_row([name, router, *cells(runs)])

    def promises(self) -> Iterator[tuple[bool, str]]:
        """Yield whether each promise is kept, and its figures. Each needs the runs it compares."""
        late = [run for run in self.runs.values() if run.lag_ms > MOST_LAG_MS]
        for name, seed in sorted({(run.workload, run.seed) for run in late}):
            text = f"{name}: the clients' timers were over {MOST_LAG_MS} ms late"
            again = f"--workloads {name} --seeds {seed} --append"
            yield (
                False,
                f"{text}, so the times are unsound: run {again} on an idler machine",
            )
        for name, workload in MOCK_WORKLOADS.items():
            if workload.checked:
                yield from self.against_best_setting(name)
            ours = [router for router in workload.routers if router.startswith("kvca")]
            runs = [
                run for router in ours for run in self.select(name, router).values()
            ]
            if runs and workload.kill_seconds is None:
                failed = sum(run.failed for run in runs)
                yield failed == 0, f"{name}: {failed} requests failed behind KVCA"

    def against_best_setting(self, name: str) -> Iterator[tuple[bool, str]]:
        """Check KVCA's mean answer against the setting of Dynamo beside which it does worst."""
        ours = self.select(name, "kvca")
        ratios = {}
        for router in MOCK_WORKLOADS[name].routers:
            theirs = self.select(name, router)
            seeds = ours.keys() & theirs.keys()
            if router.startswith("dynamo") and seeds:
                our_seconds = sum(ours[seed].answer_seconds for seed in seeds)
                their_seconds = sum(theirs[seed].answer_seconds for seed in seeds)
                ratios[router] = our_seconds / their_seconds
        if ratios:
            best, ratio = max(ratios.items(), key=lambda item: item[1])
            text = f"{name}: kvca's answers take {ratio:.3f} of the time with {best}"
            yield at_most(ratio, MOST_TIME, text)


def cells(runs: Sequence[MockRun]) -> Iterator[str]:
    """Yield the figures of one row of the table."""
    yield ", ".join(f"{run.answer_seconds:.2f}" for run in runs)
    yield f"{sum(run.failed for run in runs)} of {sum(run.requests for run in runs)}"
    for field, digits in MEANS.values():
        yield f"{mean(getattr(run, field) for run in runs):.{digits}f}"
