"""Compares KVCA with another router over paired seeds, so that chance is not reported as a lead."""

import math
from importlib import import_module
from statistics import mean, stdev
from typing import Any

SEEDS = range(5)
RATIO_NOTE = "Ratios are geometric means over the seeds that both routers ran, with 95 % intervals. An interval that includes 1 is a tie."
RATIO_TITLES = ["KVCA's time, as a ratio", "KVCA's batch throughput, as a ratio"]

Run = dict[str, Any]


def describe_ratio(ratios: list[float], below: str, above: str) -> str:
    """Return the geometric mean of paired ratios, its 95 % interval by Student's t, and a verdict."""
    logs = [math.log(ratio) for ratio in ratios]
    center = math.exp(mean(logs))
    if len(logs) < 2:
        return f"{center:.2f}, no interval"
    t = import_module("scipy.stats").t.ppf(0.975, len(logs) - 1)
    factor = math.exp(t * stdev(logs) / math.sqrt(len(logs)))
    low, high = center / factor, center * factor
    verdict = below if high < 1 else above if low > 1 else "tie"
    return f"{center:.2f} ({low:.2f}–{high:.2f}), {verdict}"


def compare_runs(ours: dict[int, Run], theirs: dict[int, Run]) -> list[str]:
    """Return the cells that compare KVCA's answers and throughput with a rival's, over the seeds that both have."""
    pairs = [(ours[seed], theirs[seed]) for seed in ours.keys() & theirs.keys()]
    if not pairs or ours is theirs:
        return ["", ""]
    times = [a["answer_seconds"] / b["answer_seconds"] for a, b in pairs]
    # The time of a run with unfinished chats is only a lower bound.
    is_finished = not any(run.get("unfinished") for run, _ in pairs)
    cells = [describe_ratio(times, "lead", "loss") if is_finished else "undecided", ""]
    if all(run.get("throughput") for pair in pairs for run in pair):
        work = [a["throughput"] / b["throughput"] for a, b in pairs]
        cells[1] = describe_ratio(work, "loss", "lead")
    return cells
