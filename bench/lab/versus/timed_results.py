"""The results on timed engines: their file, their table, and the promises that they must keep."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from mock_results import MEANS, MockRun, cells
from report import MOST_LAG_MS, Promises, at_most, read_runs, table_head, table_row
from timed_workloads import KV_EVENTS, TIMED_WORKLOADS
from workloads import KVCA_AUTO, LEAST_REQUEST

MOST_TIME = 1.02  # of KVCA's mean answer, as a multiple of the best rival's
MOST_TIME_WITH_EVENTS = 1.03  # as a multiple of that without them
MOST_TIME_WITH_AUTO = 1.03  # as a multiple of that without a queue
MOST_ENGINE_LAG_MS = 20  # each first token is late by several such lags


@dataclass(frozen=True)
class TimedRun(MockRun):
    """One router on one workload with one seed."""

    findings: list[str]  # the kinds that KVCA's status had at any time
    engine_lag_ms: float  # the mean time of an empty request to an engine


class TimedResults:
    """The latest run of each workload, router and seed in a file of JSON lines."""

    def __init__(self, path: Path) -> None:
        runs = [TimedRun(**run) for run in read_runs(path)]
        self.runs = {(run.workload, run.router, run.seed): run for run in runs}

    def select(self, workload: str, router: str) -> dict[int, TimedRun]:
        """Return the runs by seed, in the order of the seeds."""
        keys = sorted(key for key in self.runs if key[:2] == (workload, router))
        return {key[2]: self.runs[key] for key in keys}

    def table(self) -> Iterator[str]:
        """Yield what was measured, and a Markdown table."""
        yield "KVCA, smg, vllm-router and llm-d's picker, in front of real vLLM with a GPU's timing."
        yield ""
        header = ["workload", "router", "answer by seed, s", "failed", *MEANS]
        header.append("engine lag, ms")
        yield table_head(header)
        for name, workload in TIMED_WORKLOADS.items():
            for router in workload.routers:
                if runs := list(self.select(name, router).values()):
                    lag = f"{max(run.engine_lag_ms for run in runs):.0f}"
                    yield table_row([name, router, *cells(runs), lag])

    def promises(self) -> Promises:
        """Yield whether each promise is kept, and its figures. Each needs the runs it compares."""
        for name, workload in TIMED_WORKLOADS.items():
            runs = [run for run in self.runs.values() if run.workload == name]
            if runs:
                yield from check_runs(name, runs)
            yield from self.compare(name, "kvca", workload.rivals, MOST_TIME)
            yield from self.compare(name, KV_EVENTS, ("kvca",), MOST_TIME_WITH_EVENTS)
            yield from self.compare(name, KVCA_AUTO, ("kvca",), MOST_TIME_WITH_AUTO)

    def compare(
        self, name: str, router: str, others: tuple[str, ...], most: float
    ) -> Promises:
        """Check a router's mean answer against the one of the others beside which it does worst."""
        ours = self.select(name, router)
        ratios = {}
        for other in others:
            theirs = self.select(name, other)
            if seeds := ours.keys() & theirs.keys():
                our_seconds = sum(ours[seed].answer_seconds for seed in seeds)
                their_seconds = sum(theirs[seed].answer_seconds for seed in seeds)
                ratios[other] = our_seconds / their_seconds
        if ratios:
            best, ratio = max(ratios.items(), key=lambda item: item[1])
            text = f"{name}: answers with {router} take {ratio:.3f} of the time with {best}"
            yield at_most(ratio, most, text)


def check_runs(name: str, runs: list[TimedRun]) -> Promises:
    """Check that one workload's runs are sound, and that KVCA said nothing false in them."""
    late = [
        f"{run.router} with seed {run.seed}"
        for run in runs
        if run.lag_ms > MOST_LAG_MS or run.engine_lag_ms > MOST_ENGINE_LAG_MS
    ]
    if late:
        text = f"{name}: clients or engines lacked CPU, so the times are unsound"
        yield False, f"{text}: repeat {', '.join(late)} on an idler machine"
    # A router that drops requests has less to do, so its times would flatter it.
    failed = sum(run.failed for run in runs)
    yield failed == 0, f"{name}: {failed} requests failed"
    # Least-request can make any workload thrash.
    found = {
        kind
        for run in runs
        for kind in run.findings
        if (run.router, kind) != (LEAST_REQUEST, "thrashing")
    }
    false = sorted(found - set(TIMED_WORKLOADS[name].true_findings))
    yield not false, f"{name}: false findings: {', '.join(false) or 'none'}"
