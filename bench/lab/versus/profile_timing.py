"""The timings that a timed vLLM can have: that of gpu_timing.py, or a profile of the simulator.

profiles.json has the costs of bench/sim/engine, which names their sources. A test there keeps it current.
"""

import json
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import gpu_timing


class Timing(Protocol):
    """What a step takes, from each request's earlier and new tokens."""

    def step_seconds(self, requests: Iterable[tuple[int, int]]) -> float:
        """Return the time of a whole step."""

    def attention_seconds(self, earlier: int, new: int) -> float:
        """Return the part of a step that one request's context causes."""


@dataclass(frozen=True)
class Profile:
    """The Timing of an engine.Profile, whose comment has the formula."""

    prefill_step_ns: int
    decode_step_ns: int
    experts_ns: int
    experts_half: int
    sequence_ns: int
    context_token_ns: int
    prompt_token_ns: int
    pair_ps: int

    def attention_seconds(self, earlier: int, new: int) -> float:
        """Return the part of a step that one request's context causes."""
        if new == 1:
            return (earlier + 1) * self.context_token_ns / 1e9
        return new * (earlier + new / 2) * self.pair_ps / 1e12

    def step_seconds(self, requests: Iterable[tuple[int, int]]) -> float:
        """Return the time of a whole step."""
        answers = tokens = 0
        attention = 0.0
        for earlier, new in requests:
            tokens += new
            answers += new == 1
            attention += self.attention_seconds(earlier, new)
        if tokens == 0:
            return 0
        fixed = self.decode_step_ns if answers else self.prefill_step_ns
        experts_read = (tokens - 1) / max(tokens - 1 + self.experts_half, 1)
        work = answers * self.sequence_ns + (tokens - answers) * self.prompt_token_ns
        return (fixed + experts_read * self.experts_ns + work) / 1e9 + attention


def timing_named(profile: str) -> Timing:
    """Return a profile's timing, and gpu_timing.py's for "". Raise ValueError for other names."""
    if not profile:
        return gpu_timing
    costs = json.loads(Path(__file__).with_name("profiles.json").read_text())
    if profile not in costs:
        raise ValueError(f"profile {profile!r}: want one of {', '.join(costs)}")
    return Profile(**costs[profile])
