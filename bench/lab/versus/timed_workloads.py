"""The workloads for four timed vLLM engines, and the routers that are compared on each.

The caches have under a third of the tokens that four H100 hold, and the prompts are short to
match, so that a cache turns over within two minutes.
"""

import math
import random
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial

from mock_workloads import Session, Text, Turn, recorded_agents
from workloads import KVCA_AUTO, LEAST_REQUEST, SESSION_WAIT

ENGINES = 4
CACHE_TOKENS = 131_072  # of one engine
OFFLOADED_CACHES = 3  # the size of an engine's CPU cache, as a multiple of CACHE_TOKENS
# vLLM stores each block of 16 tokens of a timed engine in one page of 4 KiB.
OFFLOADED_GIB = OFFLOADED_CACHES * CACHE_TOKENS / 16 * 4096 / (1 << 30)
ARRIVAL_SECONDS = 80  # for so long, people begin chats and ask about documents
KV_EVENTS = "kvca-events"
SMG_MESH = "smg-mesh"  # smg whose replicas share their state
RIVALS = (LEAST_REQUEST, "smg", "vllm-router", "llm-d", "llm-d-affinity")


def answer_text(tokens: int) -> Text:
    """Return what an engine writes in an answer of so many tokens. The last one only ends it."""
    return Text(f"answer {tokens}", tokens - 1)


@dataclass(frozen=True)
class Question:
    """What a client adds to its conversation."""

    texts: list[Text]
    answer_tokens: int
    pause_seconds: float = 0  # after the previous answer


def converse(start: float, system: Text, questions: Iterable[Question]) -> Session:
    """Return a session in which each question follows the engine's previous answer."""
    turns: list[Turn] = []
    earlier = ("system", [system])
    for question in questions:
        messages = [earlier, ("user", question.texts)]
        pause_seconds = question.pause_seconds if turns else 0
        turns.append(Turn(messages, question.answer_tokens, pause_seconds))
        earlier = ("assistant", [answer_text(question.answer_tokens)])
    return Session(start, turns)


class Chance(random.Random):
    """Draws lengths, texts and times."""

    def tokens(self, median: int, sigma: float) -> int:
        """Return a log-normal length, from 8 to three times the median."""
        drawn = round(self.lognormvariate(math.log(median), sigma))
        return min(max(drawn, 8), 3 * median)

    def text(self, tokens: int) -> Text:
        """Return a text that is like no other."""
        return Text(str(self.getrandbits(64)), tokens)

    def arrivals(self, per_second: float) -> Iterator[float]:
        """Yield the times of independent arrivals."""
        at = self.expovariate(per_second)
        while at < ARRIVAL_SECONDS:
            yield at
            at += self.expovariate(per_second)


def chats(seed: int) -> list[Session]:
    """Return chats of up to six turns behind one system prompt. Some turns paste a long text."""
    chance = Chance(seed)
    system = chance.text(2000)

    def question() -> Question:
        texts = [chance.text(chance.tokens(60, 0.8))]
        if chance.random() < 0.2:
            texts.append(chance.text(chance.tokens(3000, 0.6)))
        return Question(texts, chance.tokens(150, 0.7), chance.uniform(2, 8))

    def turns(start: float) -> int:
        """Late chats are short, so that the load lasts until the end."""
        return min(chance.randint(2, 6), 2 + int(ARRIVAL_SECONDS - start) // 12)

    return [
        converse(start, system, [question() for _ in range(turns(start))])
        for start in chance.arrivals(1.8)
    ]


def agents(seed: int, count: int, turns: int) -> list[Session]:
    """Return recorded coding agents, at a third of their tokens and a fifth of their pauses."""
    chance = Chance(seed)
    system = chance.text(4000)
    sessions = []
    for number, requests in enumerate(chance.sample(recorded_agents(turns), count)):
        questions, context = [], system.tokens
        for request in requests:
            added = max(8, request["in"] // 3 - context)
            answer = min(max(8, request["out"] // 3), 300)
            pause_seconds = min(10, request["think"] or 0) / 5
            questions.append(Question([chance.text(added)], answer, pause_seconds))
            context += added + answer
        sessions.append(converse(15 * number / count, system, questions))
    return sessions


def documents(seed: int) -> list[Session]:
    """Return single questions about 80 documents, whose popularity follows Zipf's law."""
    chance = Chance(seed)
    system = chance.text(300)
    library = [chance.text(chance.randint(3000, 11_000)) for _ in range(80)]
    popularity = [1 / (1 + rank) for rank in range(len(library))]
    sessions = []
    for start in chance.arrivals(4.2):
        texts = [*chance.choices(library, popularity), chance.text(40)]
        question = Question(texts, chance.tokens(400, 0.5))
        sessions.append(converse(start, system, [question]))
    return sessions


def rollouts(seed: int) -> list[Session]:
    """Return one step of training: 16 tasks with 8 episodes each, which all begin at once."""
    chance = Chance(seed)
    system = chance.text(1000)
    sessions = []
    for _ in range(16):
        task = chance.text(chance.tokens(1200, 0.5))
        difficulty = chance.tokens(
            200, 0.4
        )  # the siblings' answers are alike in length
        for _ in range(8):
            results = [chance.text(150) for _ in range(chance.randint(1, 3))]
            questions = [
                Question([text], chance.tokens(difficulty, 0.4), 0.5)
                for text in [task, *results]
            ]
            sessions.append(converse(0, system, questions))
    return sessions


@dataclass(frozen=True)
class TimedWorkload:
    """Traffic, and the routers under comparison."""

    sessions: Callable[[int], list[Session]]  # by seed
    routers: tuple[str, ...] = ("kvca", KV_EVENTS, KVCA_AUTO, *RIVALS)
    tools: bool = False  # the requests offer tools
    true_findings: tuple[str, ...] = ()  # any other is false
    replicas: int = 1  # of the router; each request goes to a random one
    engine_flags: tuple[str, ...] = ()  # for vLLM; only versus_readme.py applies them

    @property
    def rivals(self) -> tuple[str, ...]:
        """The routers that KVCA's default policy is checked against."""
        return tuple(name for name in self.routers if name in (*RIVALS, SMG_MESH))


TIMED_WORKLOADS = {
    "chats": TimedWorkload(chats),
    "agents": TimedWorkload(partial(agents, count=20, turns=14), tools=True),
    "replicas": TimedWorkload(
        partial(agents, count=20, turns=14),
        routers=("kvca", LEAST_REQUEST, SMG_MESH, "vllm-router", "llm-d-affinity"),
        tools=True,
        replicas=3,
    ),
    "too-many-agents": TimedWorkload(
        partial(agents, count=72, turns=4),  # they need twice the caches
        routers=("kvca", KV_EVENTS, KVCA_AUTO, SESSION_WAIT, *RIVALS),
        tools=True,
        true_findings=("thrashing",),
    ),
    "too-many-agents-replicas": TimedWorkload(
        partial(agents, count=72, turns=4),
        routers=(SESSION_WAIT,),
        tools=True,
        true_findings=("thrashing",),
        replicas=3,
    ),
    "offloaded-agents": TimedWorkload(
        partial(agents, count=72, turns=4),
        routers=(),
        tools=True,
        engine_flags=(f"--kv-offloading-size={OFFLOADED_GIB}",),
    ),
    "documents": TimedWorkload(documents),
    "rollouts": TimedWorkload(rollouts),
}
