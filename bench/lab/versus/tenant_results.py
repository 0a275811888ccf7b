"""The results of tenants that share timed engines: their table, and the promises of --max-active auto."""

from collections.abc import Iterator
from dataclasses import astuple, dataclass, replace
from pathlib import Path

from report import (
    MOST_LAG_MS,
    Promises,
    at_least,
    at_most,
    read_runs,
    table_head,
    table_row,
)

MOST_MEDIAN_SECONDS, MOST_P90_SECONDS, MOST_P90_WITH_CHUNKS = 0.5, 3, 0.6
LEAST_THROUGHPUT = 0.85  # of that without a queue and without chunks
MOST_SHARE_ERROR = 0.1
# A time_per_token that never holds a batch back, for the checks of what admission alone costs it.
GENEROUS_GOAL_MS = 10_000
# The weight of the short prompts, beside long ones of weight 1.
WEIGHTS = {"1:1": 1, "3:1": 3}


@dataclass(frozen=True, order=True)
class Setup:
    """What one run plays."""

    traffic: str  # the batch that runs beside chats, or one of WEIGHTS
    max_active: str  # "" for no flag and no classes
    chunks: bool
    nodes: int
    seed: int
    router: str = "kvca"  # only KVCA gets a keys file and max_active
    streamed: bool = True  # the batches; chats always are
    goal_ms: int = GENEROUS_GOAL_MS  # the chats' time_per_token; 0 for KVCA's default

    def __str__(self) -> str:
        chunks = ", chunks" if self.chunks else ""
        unstreamed = "" if self.streamed else ", unstreamed"
        return f"{self.traffic}{unstreamed}, {self.router}, --max-active {self.max_active or 'unset'}{chunks}, nodes: {self.nodes}, seed {self.seed}"


COLUMNS = {
    "median": "chats' first token, s: median",
    "p90": "p90",
    "token_ms": "each further token, ms",
    "chat_seconds": "whole chat, s: mean",
    "unfinished": "unfinished chats",
    "throughput": "batch, tokens/s",
    "gpu": "short prompts' share: GPU time",
    "memory": "used memory",
    "status": "in status",
    "failed": "failed",
    "busy_percent": "CPU busy, %",
    "lag_ms": "clients' lag, ms",
}


class TenantResults:
    """The figures of the latest run of each setup in a file of JSON lines."""

    def __init__(self, path: Path) -> None:
        lines = read_runs(path)
        self.runs = {Setup(**line["setup"]): line for line in lines}

    def table(self) -> Iterator[str]:
        """Yield what was measured, and a Markdown table."""
        yield "Tenants share two real vLLM with a GPU's timing."
        yield "An unfinished chat counts with its time until the run's end."
        yield ""
        header = [
            "traffic",
            "--max-active",
            "chunks",
            "nodes",
            "seed",
            "router",
            "streamed",
            "time_per_token, ms",
            *COLUMNS.values(),
        ]
        yield table_head(header)
        for setup in sorted(self.runs):
            figures = [self.runs[setup].get(name, "") for name in COLUMNS]
            yield table_row([*astuple(setup), *figures])

    def promises(self) -> Promises:
        """Yield whether each promise is kept, and its figures."""
        for setup in sorted(self.runs):
            run = self.runs[setup]
            if run["lag_ms"] > MOST_LAG_MS:
                yield (
                    False,
                    f"{setup}: the clients lacked CPU: repeat it on an idler machine",
                )
            if run["failed"]:
                yield False, f"{setup}: {run['failed']} requests failed"
            if setup.max_active == "auto":
                check = (
                    self.check_shares if setup.traffic in WEIGHTS else self.check_chats
                )
                yield from check(setup)

    def check_chats(self, setup: Setup) -> Promises:
        """Check the chats' first tokens, and what they cost the batch."""
        run = self.runs[setup]
        most = MOST_P90_WITH_CHUNKS if setup.chunks else MOST_P90_SECONDS
        text = f"{setup}: the median first token takes {run['median']} s"
        yield at_most(run["median"], MOST_MEDIAN_SECONDS, text)
        yield at_most(run["p90"], most, f"{setup}: its p90 is {run['p90']} s")
        if plain := self.runs.get(
            replace(setup, max_active="0", chunks=False, nodes=1)
        ):
            ratio = run["throughput"] / max(plain["throughput"], 1)
            text = f"{setup}: {ratio:.2f} of the throughput without a queue"
            yield at_least(ratio, LEAST_THROUGHPUT, text)

    def check_shares(self, setup: Setup) -> Promises:
        """Check that the GPU time or the memory follows the weights, and that status says so."""
        run, weight = self.runs[setup], WEIGHTS[setup.traffic]
        error = min(
            max(abs(share - weight / (weight + 1)), abs(share - run["status"]))
            for share in (run["gpu"], run["memory"])
        )
        text = f"{setup}: the share is within {error:.2f} of its weight and of status"
        yield at_most(error, MOST_SHARE_ERROR, text)
