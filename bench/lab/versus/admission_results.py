"""The results of admission on each kind of engine: their table, and the promises of --max-active auto."""

import math
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from admission_setups import SETUPS
from report import (
    MOST_LAG_MS,
    Goal,
    Promises,
    at_least,
    at_most,
    named,
    read_runs,
    table_head,
    table_row,
)

# Without a queue a timed engine always has work, so it pauses only if it lacks CPU.
LEAST_GPU_PERCENT = 90
# Beside buffered tool calls, a batch keeps this part of its throughput beside plain streams.
LEAST_OF_PLAIN = 0.8
# A call counts as buffered if its answer pauses for this part of its time.
LEAST_PAUSE_PERCENT = 60
# The time per token in status may differ from that of the clients by this part.
STATUS_TOLERANCE = 0.25
COLUMNS = {
    "setup": "set-up",
    "queue": "queue",
    "nodes": "nodes",
    "streamed": "batch streamed",
    "throughput": "batch, tokens/s",
    "ratio": "of no queue",
    "answered": "answered",
    "failed": "failed",
    "median": "chats' first token, s: median",
    "p90": "p90",
    "max": "max",
    "token_ms": "each further token, ms",
    "chat_seconds": "whole chat, s: mean",
    "unfinished": "unfinished chats",
    "running": "in engines: running",
    "waiting": "waiting",
    "usage_percent": "KV usage, %",
    "peak_percent": "peak",
    "preempted": "preempted",
    "gpu_percent": "GPU busy, %",
    "busy_percent": "CPU busy, %",
    "lag_ms": "clients' lag, ms",
}

Run = dict[str, Any]


class AdmissionResults:
    """The latest run of each kind in a file of JSON lines."""

    def __init__(self, path: Path) -> None:
        lines = read_runs(path)
        runs = {(r["setup"], r["streamed"], r["queue"], r["nodes"]): r for r in lines}
        self.runs = [r for name in SETUPS for r in runs.values() if r["setup"] == name]
        for run in self.runs:
            baseline = SETUPS[run["setup"]].baseline or run["setup"]
            plain = runs.get((baseline, run["streamed"], "none", 1))
            if (
                plain
                and plain is not run
                and plain["throughput"]
                and not plain["failed"]
            ):
                run["ratio"] = round(run["throughput"] / plain["throughput"], 3)
            name = SETUPS[run["setup"]].plain_twin
            twin = runs.get((name, run["streamed"], run["queue"], run["nodes"]))
            if twin and twin["throughput"] and not twin["failed"]:
                run["of_plain"] = round(run["throughput"] / twin["throughput"], 3)

    def table(self) -> Iterator[str]:
        """Yield what was measured, and a Markdown table."""
        yield "The set-ups:"
        yield ""
        for name in dict.fromkeys(run["setup"] for run in self.runs):
            yield describe_setup(name)
        yield ""
        yield "The counts, max and peak include a run's start; the other figures don't."
        yield "An unfinished chat counts with its time until the run's end."
        yield ""
        yield table_head([*COLUMNS.values()])
        for run in self.runs:
            yield table_row(run.get(name, "") for name in COLUMNS)

    def promises(self) -> Promises:
        """Yield whether each promise is kept, and its figures."""
        for run in self.runs:
            name = f"{run['setup']}, {run['queue']}, nodes: {run['nodes']}"
            if lacked_cpu(run):
                yield (
                    False,
                    f"{name}: clients or engines lacked CPU: repeat it on an idler machine",
                )
            if run["queue"] == "auto":
                yield from named(name, check_auto(run))


def describe_setup(name: str) -> str:
    """Return a list item with a set-up's engines and batch."""
    setup = SETUPS[name]
    prompts, answers = (
        sum(span) // 2 for span in (setup.batch.prompts, setup.batch.answers)
    )
    text = f"* {name}: {setup.description}. {setup.batch.workers} workers send about {prompts:,} tokens"
    text += f" and get {answers}" if answers else ""
    return f"{text}; their {setup.batch.work} tokens count."


def lacked_cpu(run: Run) -> bool:
    """Report whether a busy machine has made a run's times unsound."""
    paused = run["queue"] == "none" and run.get("gpu_percent", 100) < LEAST_GPU_PERCENT
    return bool(paused or run["lag_ms"] > MOST_LAG_MS)


def check_status(run: Run) -> Promises:
    """Compare the times per token in status with what the clients have measured."""
    measured = run.get("token_ms", math.inf)
    for row in ("tenant", "backend"):
        shown = run[f"{row}_token_ms"]
        yield Goal(
            abs(shown / measured - 1) <= STATUS_TOLERANCE,
            f"status has {shown} ms a token for the {row}, want {measured} within {STATUS_TOLERANCE:.0%}",
        )


def check_tool_calls(run: Run) -> Promises:
    """Check that the parser has buffered the calls, and that the batch has not paid for that."""
    yield (
        run["pause_percent"] >= LEAST_PAUSE_PERCENT,
        f"the median answer pauses for {run['pause_percent']}% of its time, want {LEAST_PAUSE_PERCENT}% or more",
    )
    if "of_plain" not in run:
        yield False, "want a run with plain streams and without failures, to compare"
        return
    text = f"{run['of_plain']} of the throughput beside plain streams"
    yield at_least(run["of_plain"], LEAST_OF_PLAIN, text)


def check_auto(run: Run) -> Promises:
    """Check a run against the bounds of its set-up."""
    setup = SETUPS[run["setup"]]
    if run["failed"]:
        yield False, f"{run['failed']} requests failed"
    if (requests := setup.batch.workers * setup.batch.requests) < math.inf:
        yield (
            run["answered"] == requests,
            f"{run['answered']} of {requests} requests were answered",
        )
    if most := setup.most_median_seconds:
        text = f"the chats' median first token takes {run['median']} s"
        yield at_most(run["median"], most, text)
    if most := setup.most_p90_seconds:
        yield at_most(run["p90"], most, f"its p90 is {run['p90']} s")
    if setup.token_ms:
        low, high = setup.token_ms
        token_ms = run.get("token_ms", math.inf)
        text = f"the chats' median token takes {token_ms} ms, want {low} to {high}"
        yield Goal(low <= token_ms <= high, text)
        if run["unfinished"]:
            yield False, f"{run['unfinished']} chats did not end"
    if setup.checks_status:
        yield from check_status(run)
    if setup.plain_twin:
        yield from check_tool_calls(run)
    if least := setup.least_throughput:
        if "ratio" in run:
            text = f"{run['ratio']} of the throughput without a queue"
            yield at_least(run["ratio"], least, text)
        else:
            yield (
                False,
                "want a run without a queue and without failures, to compare the throughput",
            )
