"""The results of runs: their file, their table, and the promises that they must keep."""

from collections.abc import Iterator
from dataclasses import dataclass
from math import sqrt
from pathlib import Path
from statistics import mean, stdev

from report import Goal, at_most, read_runs, table_row
from workloads import (
    EARLIER,
    FEW_AT_ONCE,
    LEAST_REQUEST,
    MANY_CHATS,
    SESSION_WAIT,
    WORKLOADS,
)

RIVALS = ("smg", "sglang-router")
TOLERANCE = 0.03  # by which the tokens of two equally good routers differ


@dataclass
class Run:
    """One router on one workload with one seed."""

    workload: str
    router: str
    seed: int
    requests: int
    failed: int
    computed: list[int]  # prompt tokens, by engine
    ttft_ms: int | None  # the mean; None for unstreamed answers
    answer_ms: int | None = None  # the mean, to the last token; None if not recorded
    seconds: float | None = None  # until all work is done; None if not recorded

    @property
    def tokens(self) -> int:
        """The prompt tokens that all engines computed."""
        return sum(self.computed)


def noise(ratios: list[float]) -> float:
    """Return the standard error of the seeds' mean, or TOLERANCE for a single seed."""
    return stdev(ratios) / sqrt(len(ratios)) if len(ratios) > 1 else TOLERANCE


def mean_and_all(figures: list[int | None]) -> tuple[str, str]:
    """Return two cells of the table. They are empty unless every seed has the figure."""
    known = [figure for figure in figures if figure is not None]
    if len(known) < len(figures):
        return "", ""
    return str(round(mean(known))), str(known)


class Results:
    """The latest run of each workload, router and seed in a file of JSON lines."""

    def __init__(self, path: Path) -> None:
        runs = [Run(**run) for run in read_runs(path)]
        self.runs = {(run.workload, run.router, run.seed): run for run in runs}

    def select(self, workload: str, router: str) -> list[Run]:
        """Return the runs in the order of their seeds."""
        keys = sorted(key for key in self.runs if key[:2] == (workload, router))
        return [self.runs[key] for key in keys]

    def ratios(
        self, workload: str, base: str, figure: str, router: str = "kvca"
    ) -> list[float]:
        """Divide a field of the router's runs by that of base, for each seed that has both."""
        bases = {run.seed: getattr(run, figure) for run in self.select(workload, base)}
        return [
            getattr(run, figure) / bases[run.seed]
            for run in self.select(workload, router)
            if getattr(run, figure) is not None and bases.get(run.seed)
        ]

    def table(self) -> Iterator[str]:
        """Yield a Markdown table. It has TTFT only for engines with a core each."""
        yield "| workload | router | tokens computed | by seed | answer, ms | by seed | TTFT, ms | done, s | failed |"
        yield "|---|---|---|---|---|---|---|---|---|"
        for name, workload in WORKLOADS.items():
            for router in (*workload.routers, EARLIER):
                if runs := self.select(name, router):
                    cells = [name, router]
                    cells += mean_and_all([run.tokens for run in runs])
                    cells += mean_and_all([run.answer_ms for run in runs])
                    _, ttft = mean_and_all([run.ttft_ms for run in runs])
                    cells.append(ttft if workload.pinned else "")
                    done = [run.seconds for run in runs] if workload.overload else []
                    cells.append(", ".join(map(str, done)))
                    cells.append(str(sum(run.failed for run in runs)))
                    yield table_row(cells)

    def promises(self) -> Iterator[tuple[bool, str]]:
        """Yield whether each promise is kept, and its figures. Each needs the runs it compares."""
        own = [run for run in self.runs.values() if run.router.startswith("kvca")]
        own = [run for run in own if run.router != EARLIER]
        failed = sum(run.failed for run in own)
        yield (
            failed == 0,
            f"{failed} of {sum(run.requests for run in own)} requests failed",
        )
        for name, workload in WORKLOADS.items():
            if workload.completions:
                yield from self.against_chats(name)
            elif workload.overload:
                yield from self.taking_turns(name)
            elif workload.sglang:
                yield from self.whole_answers(name)
            else:
                for rival in RIVALS:
                    yield from self.against_rival(name, rival)
            yield from self.against_earlier(name)
            if ratios := self.ratios(name, "kvca", "tokens", router="kvca:3"):
                text = f"{name}: three nodes compute {mean(ratios):.3f} of one"
                yield at_most(mean(ratios), 1.05, text)

    def against_rival(self, name: str, rival: str) -> Iterator[tuple[bool, str]]:
        """Check one node's tokens. A TTFT that is lower by as much excuses more tokens."""
        ratios = self.ratios(name, rival, "tokens")
        if not ratios:
            return
        tokens = mean(ratios)
        most = 2 / 3 if name == "few-users" else 1 + TOLERANCE
        kept = tokens <= most
        text = f"{name}: kvca computes {tokens:.3f} of {rival}, want {most:.2f} at most"
        ttft = self.ratios(name.removesuffix("-pinned") + "-pinned", rival, "ttft_ms")
        if ttft:
            kept = kept or 1 - mean(ttft) >= tokens - 1
            text += f" or as much less TTFT, which is {mean(ttft):.3f} of its"
        yield Goal(kept, text)

    def whole_answers(self, name: str) -> Iterator[tuple[bool, str]]:
        """Check that answers take about as long as with least-request, and beat the rivals'."""
        for base in (LEAST_REQUEST, *RIVALS):
            ratios = self.ratios(name, base, "answer_ms")
            if not ratios:
                continue
            text = f"{name}: kvca's answers take {mean(ratios):.3f} of the time with {base}"
            yield at_most(mean(ratios), 1.1 if base == LEAST_REQUEST else 1, text)

    def taking_turns(self, name: str) -> Iterator[tuple[bool, str]]:
        """Check that sessions which may wait compute little again, and end sooner."""
        for router in (SESSION_WAIT, f"{SESSION_WAIT}:3"):
            if tokens := self.ratios(name, FEW_AT_ONCE, "tokens", router):
                text = f"{name}: {router} computes {mean(tokens):.2f} of {FEW_AT_ONCE}"
                yield at_most(mean(tokens), 2, text)
            if times := self.ratios(name, "kvca", "seconds", router):
                text = f"{name}: {router} is done in {mean(times):.2f} of kvca's time"
                yield at_most(mean(times), 1, text)

    def against_chats(self, name: str) -> Iterator[tuple[bool, str]]:
        """Check that sessions without messages take turns as well as the same chats do."""
        texts = [run.tokens for run in self.select(name, SESSION_WAIT)]
        chats = [run.tokens for run in self.select(MANY_CHATS, SESSION_WAIT)]
        if texts and chats:
            ratio = mean(texts) / mean(chats)
            text = f"{name}: {SESSION_WAIT} computes {ratio:.2f} of {MANY_CHATS}"
            yield at_most(ratio, 1.2, text)

    def against_earlier(self, name: str) -> Iterator[tuple[bool, str]]:
        """Check that tokens rise only where answers end sooner, both by more than the noise."""
        tokens = self.ratios(name, EARLIER, "tokens")
        times = self.ratios(name, EARLIER, "answer_ms")
        if not times:
            return
        most = 1 + max(TOLERANCE, noise(tokens))
        sooner = 1 - noise(times)
        yield Goal(
            mean(tokens) <= most or mean(times) < sooner,
            f"{name}: kvca computes {mean(tokens):.3f} of {EARLIER}, want {most:.3f} at most"
            f" or answers in less than {sooner:.3f} of its time; they take {mean(times):.3f}",
        )
