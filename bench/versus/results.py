"""The results of runs: their file, their table, and the promises that they must keep."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from statistics import mean

from workloads import WORKLOADS


@dataclass
class Run:
    """One router on one workload with one seed."""

    workload: str
    router: str
    seed: int
    requests: int
    failed: int
    computed: list[int]  # prompt tokens, by engine
    ttft_ms: int  # the mean


class Results:
    """The latest run of each workload, router and seed in a file of JSON lines."""

    def __init__(self, path: Path) -> None:
        runs = [Run(**json.loads(line)) for line in path.read_text().splitlines()]
        self.runs = {(run.workload, run.router, run.seed): run for run in runs}

    def select(self, workload: str, router: str) -> list[Run]:
        """Return the runs in the order of their seeds."""
        keys = sorted(key for key in self.runs if key[:2] == (workload, router))
        return [self.runs[key] for key in keys]

    def ratios(
        self, workload: str, router: str, base: str
    ) -> tuple[float, float] | None:
        """Return tokens and TTFT against base over their common seeds, if they have any."""
        bases = {run.seed: run for run in self.select(workload, base)}
        runs = [run for run in self.select(workload, router) if run.seed in bases]
        if not runs:
            return None
        return (
            mean(sum(run.computed) / sum(bases[run.seed].computed) for run in runs),
            mean(run.ttft_ms / bases[run.seed].ttft_ms for run in runs),
        )

    def table(self) -> Iterator[str]:
        """Yield a Markdown table. It has times only for engines with a core each."""
        yield "| workload | router | tokens computed | by seed | TTFT, ms | failed |"
        yield "|---|---|---|---|---|---|"
        for name, workload in WORKLOADS.items():
            for router in workload.routers:
                if runs := self.select(name, router):
                    tokens = [sum(run.computed) for run in runs]
                    times = [run.ttft_ms for run in runs] if workload.pinned else ""
                    failed = sum(run.failed for run in runs)
                    cells = name, router, round(mean(tokens)), tokens, times, failed
                    yield "| " + " | ".join(map(str, cells)) + " |"

    def promises(self) -> Iterator[tuple[bool, str]]:
        """Yield whether each promise is kept, and its figures."""
        own = [run for run in self.runs.values() if run.router.startswith("kvca")]
        failed = sum(run.failed for run in own)
        yield (
            failed == 0,
            f"{failed} of {sum(run.requests for run in own)} requests failed",
        )
        for name in WORKLOADS:
            for rival in ("smg", "sglang-router"):
                yield from self.against_rival(name, rival)
            if ratios := self.ratios(name, "kvca:3", "kvca"):
                text = f"{name}: three nodes compute {ratios[0]:.3f} of one, want 1.05 at most"
                yield ratios[0] <= 1.05, text

    def against_rival(self, name: str, rival: str) -> Iterator[tuple[bool, str]]:
        """Check one node's tokens. A TTFT that is lower by as much excuses more tokens."""
        ratios = self.ratios(name, "kvca", rival)
        if not ratios:
            return
        tokens = ratios[0]
        most = 2 / 3 if name == "few-users" else 1.03
        kept = tokens <= most
        text = f"{name}: kvca computes {tokens:.3f} of {rival}, want {most:.2f} at most"
        timed = self.ratios(name.removesuffix("-pinned") + "-pinned", "kvca", rival)
        if timed:
            kept = kept or 1 - timed[1] >= tokens - 1
            text += f" or as much less TTFT, which is {timed[1]:.3f} of its"
        yield kept, text
