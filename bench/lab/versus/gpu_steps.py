"""Fits the simulator's formula for the time of a step to the steps that gpu_scheduler.py has logged."""

import json
from dataclasses import asdict
from importlib import import_module
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from profile_timing import Profile, timing_named

# While this file exists beside the logs, the engines keep equal shares of the GPU.
HOLD_SHARES_FILE = "hold-shares"


class Step(NamedTuple):
    """One step of an engine, in the terms of a Profile."""

    end: float  # by time.monotonic
    seconds: float
    answers: int  # the requests that get one token
    context_tokens: int  # of those requests
    prompt_tokens: int
    pairs: float  # of a prompt token and a token before it

    @classmethod
    def of(cls, end: float, seconds: float, work: list[tuple[int, int]]) -> "Step":
        """Return a step from each request's earlier and new tokens."""
        contexts = [earlier + 1 for earlier, new in work if new == 1]
        prompts = [(earlier, new) for earlier, new in work if new > 1]
        return cls(
            round(end, 4),
            round(seconds, 5),
            len(contexts),
            sum(contexts),
            sum(new for _, new in prompts),
            sum(new * (earlier + new / 2) for earlier, new in prompts),
        )

    def predict(self, profile: Profile) -> float:
        """Return the seconds that a profile gives this step."""
        without_attention = [(0, 1)] * self.answers + [(0, self.prompt_tokens)]
        seconds = profile.step_seconds(without_attention)
        seconds -= sum(profile.attention_seconds(*r) for r in without_attention)
        seconds += self.context_tokens * profile.context_token_ns / 1e9
        return seconds + self.pairs * profile.pair_ps / 1e12


def read_steps(directory: Path, since: float) -> list[Step]:
    """Return all engines' steps that began after a time of time.monotonic."""
    steps = [
        Step(*json.loads(line))
        for path in directory.glob("*.steps")
        for line in path.read_text().split("\n")[:-1]  # the last may be half written
    ]
    return [step for step in steps if step.end - step.seconds > since]


def solve(rows: list[tuple[float, ...]], seconds: list[float]) -> list[float]:
    """Return the cost of each column in nanoseconds, by least squares. No cost is negative."""
    scales = [max(column) or 1 for column in zip(*rows, strict=True)]
    scaled = [[x / scale for x, scale in zip(row, scales, strict=True)] for row in rows]
    costs, _ = import_module("scipy.optimize").nnls(scaled, seconds)
    return [1e9 * cost / scale for cost, scale in zip(costs, scales, strict=True)]


def fit_profile(steps: list[Step]) -> Profile:
    """Return the profile of a dense model that fits best. Raise ValueError unless there are steps with and without prompts.

    The short steps without prompts are fitted first, since the long ones would outweigh them.
    """
    decodes = [step for step in steps if not step.prompt_tokens]
    prefills = [step for step in steps if step.prompt_tokens]
    if not decodes or not prefills:
        raise ValueError("fit step times: want steps with prompts, and steps without")
    fixed, sequence, context = solve(
        [(1, step.answers, step.context_tokens) for step in decodes],
        [step.seconds for step in decodes],
    )
    decode_costs = round(fixed), round(fixed), 0, 0, round(sequence), round(context)
    without_prompts = Profile(*decode_costs, 0, 0)
    token, pair = solve(
        [(step.prompt_tokens, step.pairs) for step in prefills],
        [step.seconds - step.predict(without_prompts) for step in prefills],
    )
    return Profile(*decode_costs, round(token), round(1000 * pair))


def compare_steps(steps: list[Step], profile_name: str) -> dict[str, Any]:
    """Return the fitted profile, and how well it and the simulator's profile predict the steps. Raise as fit_profile does."""
    fitted, simulated = fit_profile(steps), timing_named(profile_name)
    assert isinstance(simulated, Profile)
    figures: dict[str, Any] = {"fitted": asdict(fitted), "profile": profile_name}
    for kind, has_prompts in (("decode", False), ("prefill", True)):
        own = [s for s in steps if bool(s.prompt_tokens) == has_prompts and s.seconds]
        seconds = sum(step.seconds for step in own)
        errors = [abs(step.predict(fitted) / step.seconds - 1) for step in own]
        figures[kind] = {
            "steps": len(own),
            "mean_ms": round(1000 * seconds / len(own), 1),
            "fit_error": round(median(errors), 3),
            "profile_ratio": round(sum(s.predict(simulated) for s in own) / seconds, 3),
        }
    return figures


def router_costs(profile: Profile) -> dict[str, object]:
    """Return a profile as the cost models of vllm-router's program scheduling. No cost is 0."""
    return {
        "prefill_cost_model": {
            "intercept_seconds": max(profile.prefill_step_ns, 1) / 1e9,
            "linear_seconds_per_1k_tokens": max(profile.prompt_token_ns, 1) / 1e6,
            "quadratic_seconds_per_1k_tokens_squared": max(profile.pair_ps, 1) / 2e6,
            "decode_throughput_alpha": 0.15,
        },
        "decode_throughput_model": {
            "fixed_step_seconds": max(profile.decode_step_ns, 1) / 1e9,
            "batch_step_seconds_per_request": max(profile.sequence_ns, 1) / 1e9,
            "context_step_seconds_per_token": max(profile.context_token_ns, 1) / 1e9,
        },
    }
