"""The workloads for Dynamo's mock engines, and the routers that are compared on each.

To save CPU, answers have a quarter of their tokens, and the engines' steps take four times as long.
"""

import gzip
import json
import math
import random
import zlib
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import pairwise
from pathlib import Path
from typing import Any

from workloads import KVCA_QUEUE, LEAST_REQUEST, SESSION_WAIT

# Between the starts of two clients. Where first requests arrive together, chance decides how many
# of them an engine puts into one batch, and so how often it computes the system prompt.
STAGGER_SECONDS = 0.1
TRACES = Path(__file__).parents[2] / "sim/trace/testdata"
SLOW_STEPS = 4  # the factor of the module's comment
AGENT_SPEEDUP = (
    7.5  # of the agents' time: a third of their tokens, on engines 2.5 times as fast
)
MOONCAKE_BLOCK_TOKENS = 512


@dataclass(frozen=True)
class Text:
    """Made-up text. Two texts with the same key begin alike."""

    key: str
    tokens: int


@dataclass(frozen=True)
class Turn:
    """One request. Its prompt has the messages of all earlier turns, and then its own."""

    messages: list[tuple[str, list[Text]]]  # each with its role
    answer_tokens: int
    pause_seconds: float = 0  # after the previous answer


@dataclass(frozen=True)
class Session:
    """The turns of one client. A workload's sessions are in the order of their starts."""

    start_seconds: (
        float  # later if the workload's number of concurrent sessions is reached
    )
    turns: list[Turn]


def read_trace(name: str) -> list[dict[str, Any]]:
    """Return the lines of one of the simulator's traces."""
    with gzip.open(TRACES / f"{name}.jsonl.gz") as lines:
        return [json.loads(line) for line in lines]


def conversations(seed: int) -> list[Session]:
    """Return a quarter of the conversations of Mooncake's first 12 minutes, ten times as fast.

    The seed selects the quarter. Requests come at their recorded times, so each is a session.
    """
    sessions = []
    for request in read_trace("mooncake_conversation"):
        # The first block is a system prompt, so the second one identifies the conversation.
        conversation = zlib.crc32(str(request["hash_ids"][:2][-1]).encode())
        if request["timestamp"] >= 720_000 or conversation % 4 != seed % 4:
            continue
        starts = range(0, request["input_length"], MOONCAKE_BLOCK_TOKENS)
        prompt = [
            Text(str(block), min(MOONCAKE_BLOCK_TOKENS, starts.stop - start))
            for block, start in zip(request["hash_ids"], starts, strict=True)
        ]
        answer = math.ceil(request["output_length"] / SLOW_STEPS)
        start_seconds = request["timestamp"] / 1000 / 10
        sessions.append(Session(start_seconds, [Turn([("user", prompt)], answer)]))
    return sessions


def long_answers(seed: int) -> list[Session]:
    """Return a minute of four questions a second, behind four system prompts of 12,288 tokens."""
    chance = random.Random(seed)
    sessions: list[Session] = []
    start_seconds = chance.expovariate(4)
    while start_seconds < 60:
        system = Text(chance.choices("abcd", weights=(4, 2, 1, 1))[0], 12_288)
        question = Text(f"question {len(sessions)}", 400)
        answer = min(600, math.ceil(chance.lognormvariate(math.log(125), 0.9)))
        messages = [("system", [system]), ("user", [question])]
        sessions.append(Session(start_seconds, [Turn(messages, answer)]))
        start_seconds += chance.expovariate(4)
    return sessions


@cache
def recorded_agents(turns: int) -> list[list[dict[str, Any]]]:
    """Return the first turns of the agents whose prompts grow, within 15,000 to 130,000 tokens."""
    requests = defaultdict(list)
    for line in read_trace("agent_sessions"):
        if "in" in line and "/" not in line["s"]:  # no header, and no subagent
            requests[line["s"]].append(line)

    def grows(agent: list[dict[str, Any]]) -> bool:
        lengths = [15_000, *(request["in"] for request in agent), 130_000]
        return all(earlier < later for earlier, later in pairwise(lengths))

    long = [agent[:turns] for agent in requests.values() if len(agent) >= turns]
    return list(filter(grows, long))


def scaled_agent(number: int, requests: list[dict[str, Any]]) -> Session:
    """Return an agent at a third of its tokens. All begin with the same 4,000."""
    turns = []
    role, earlier = "system", Text("agents", 4000)
    context_tokens = 0
    for turn, request in enumerate(requests):
        context_tokens += earlier.tokens
        added = Text(f"{number} {turn}", max(8, request["in"] // 3 - context_tokens))
        context_tokens += added.tokens
        answer = min(200, math.ceil(request["out"] / 3 / SLOW_STEPS) + 1)
        pause_seconds = min(10, request["think"] or 0) / AGENT_SPEEDUP if turn else 0
        messages = [(role, [earlier]), ("user", [added])]
        turns.append(Turn(messages, answer, pause_seconds))
        role, earlier = "assistant", Text(f"{number} {turn} answer", answer)
    return Session(number * STAGGER_SECONDS, turns)


def agents(seed: int, count: int, turns: int) -> list[Session]:
    """Return recorded coding agents. The seed selects and orders them."""
    recorded = recorded_agents(turns)
    shuffled = random.Random(seed).sample(recorded, len(recorded))
    return [scaled_agent(n, shuffled[n % len(shuffled)]) for n in range(count)]


@dataclass(frozen=True)
class MockWorkload:
    """Traffic, the four engines that serve it, and the routers under comparison."""

    sessions: Callable[[int], list[Session]]  # by seed
    cache_tokens: int  # of one engine
    routers: tuple[str, ...]
    concurrent: int = 0  # the most sessions side by side; 0 for no limit
    speedup: float = 2.5  # of the engines, against the mocker's own speed
    slow_prefill: int = (
        1  # a prefill takes this many times as long, as with a larger model
    )
    nodes: int = 1  # of the router; each request goes to a random one
    kill_seconds: float | None = None  # after which one engine is killed
    checked: bool = True  # KVCA must be about as fast as Dynamo's best setting


AGENTS = MockWorkload(
    partial(agents, count=48, turns=16),
    cache_tokens=131_072,  # the sessions fill 70 to 85 % of the caches
    routers=("kvca", LEAST_REQUEST, "dynamo", "dynamo-prefill-4"),
    concurrent=24,
)
OVERLOAD = MockWorkload(
    partial(agents, count=60, turns=12),
    cache_tokens=98_304,  # the sessions need over twice the caches
    routers=(
        *("kvca", SESSION_WAIT, KVCA_QUEUE),
        *("dynamo", "dynamo-thunderagent", "dynamo-queue"),
    ),
    checked=False,
)
MOCK_WORKLOADS = {
    "conversations": MockWorkload(
        conversations,
        cache_tokens=1_048_576,
        routers=("kvca", LEAST_REQUEST, "dynamo", "dynamo-two-tier"),
        speedup=1,
    ),
    "agents": AGENTS,
    "long-answers": MockWorkload(
        long_answers,
        cache_tokens=400_000,
        routers=("kvca", LEAST_REQUEST, "dynamo", "dynamo-requests"),
    ),
    "three-nodes": replace(
        AGENTS, nodes=3, routers=("kvca", "dynamo", "dynamo-sessions-sync")
    ),
    "overload": OVERLOAD,
    "overload-slow-prefill": replace(OVERLOAD, slow_prefill=4),
    "killed-engine": replace(
        AGENTS,
        sessions=partial(agents, count=24, turns=16),
        routers=("kvca", "dynamo", "dynamo-migration"),
        kill_seconds=15,
        checked=False,
    ),
}
