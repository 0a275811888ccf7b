"""Counts what each tenant gets of a timed engine, in a file that the engine writes."""

import json
from collections import Counter, defaultdict
from dataclasses import dataclass
from pathlib import Path

from profile_timing import Timing

METER_FLAG = "--distributed-executor-backend=tenant_executor.TenantExecutor"
TENANTS = ("chat", "long", "short", "prefixes", "classification", "reasoning", "batch")
# A request's seed is its tenant's index times this, plus the tokens of its answer.
TENANT_SEED = 1_000_000

# By tenant: "gpu" in seconds, "memory" in token-seconds, "prompt" and "output" in tokens.
Use = dict[str, Counter[str]]


@dataclass
class Progress:
    """How far one request has come. What it computes again after a preemption is no progress."""

    tenant: str
    prompt_tokens: int
    computed: int = 0


def meter_step(
    timing: Timing, requests: list[tuple[Progress, int, int]]
) -> dict[str, dict[str, float]]:
    """Divide a step among the tenants, from each request's earlier and new tokens.

    A request pays for its own attention, and for the rest of the step by its new tokens.
    """
    seconds = timing.step_seconds((earlier, new) for _, earlier, new in requests)
    attention = [timing.attention_seconds(earlier, new) for _, earlier, new in requests]
    per_token = (seconds - sum(attention)) / max(sum(new for *_, new in requests), 1)
    use: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
    for (progress, earlier, new), own in zip(requests, attention, strict=True):
        sums, context = use[progress.tenant], earlier + new
        sums["gpu"] += own + new * per_token
        sums["memory"] += context * seconds
        kind = "prompt" if earlier < progress.prompt_tokens else "output"
        sums[kind] += max(context - max(earlier, progress.computed), 0)
        progress.computed = max(progress.computed, context)
    return use


def read_meters(folder: Path, begin: float, end: float) -> Use:
    """Sum up all engines' steps that ended between two times of time.monotonic."""
    use: Use = defaultdict(Counter)
    for path in folder.glob("*.meter"):
        for line in path.read_text().split("\n")[:-1]:  # the last may be half written
            at, step = json.loads(line)
            if begin <= at < end:
                for tenant, sums in step.items():
                    use[tenant].update(sums)
    return use
