"""Seeded conversations for record_cache.py, described without their tokens.

Each prompt begins with a part of an earlier request, and goes on with text of its own. For example, a second turn keeps all of the
first one's prompt and answer, and a new chat keeps only the system text of an earlier chat.
"""

import random
from dataclasses import dataclass

LONGEST_PROMPT = 28_000
SYSTEM_TEXTS = 4
OPEN_CHATS = 14


@dataclass
class Request:
    """Lengths are in tokens."""

    after: int  # the index of the request that it begins with; -1 for none
    kept: int  # of that request's prompt and answer
    prompt: int
    answer: int
    cached: int = 0  # as the engine reports it


class Traffic:
    """Chats behind a few system texts. Most turns repeat the last answer. Some drop it, ask again, or fork the chat."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)
        self.requests: list[Request] = []
        self.chats: list[int] = []  # the last request of each, the latest one first
        self.system_tokens = [self.length(2500, 9000) for _ in range(SYSTEM_TEXTS)]
        self.system_users = [-1] * SYSTEM_TEXTS  # a request that begins with each

    def length(self, median: int, most: int) -> int:
        return min(1 + int(median * self.chance.lognormvariate(0, 0.9)), most)

    def add(self, after: int, kept: int, added: int) -> None:
        prompt = kept + added
        if added and self.chance.random() < 0.05:
            prompt += -prompt % 512  # a prompt of whole blocks has a rule of its own
        self.chats.insert(0, len(self.requests))
        del self.chats[OPEN_CHATS:]
        self.requests.append(Request(after, kept, prompt, self.length(350, 2000)))

    def begin_chat(self) -> None:
        question = self.length(1200, 18_000)
        system = self.chance.randrange(SYSTEM_TEXTS + 1)
        if system == SYSTEM_TEXTS:
            self.add(-1, 0, question)
        elif self.system_users[system] < 0:
            self.system_users[system] = len(self.requests)
            self.add(-1, 0, self.system_tokens[system] + question)
        else:
            self.add(self.system_users[system], self.system_tokens[system], question)

    def continue_chat(self) -> None:
        after = self.chance.choice(self.chats)
        last, kind = self.requests[after], self.chance.random()
        question = self.length(300, 3000)
        if kind > 0.08:  # else the chat forks, and both go on
            self.chats.remove(after)
        if last.prompt + last.answer + question > LONGEST_PROMPT:
            self.begin_chat()
        elif kind < 0.8:
            self.add(after, last.prompt + last.answer, question)
        elif kind < 0.95:  # the template drops the answer's reasoning
            self.add(after, last.prompt, question)
        else:
            self.add(after, last.prompt, 0)


def generate(seed: int, count: int) -> list[Request]:
    """Returns so many requests, in the order in which they are sent."""
    traffic = Traffic(seed)
    while len(traffic.requests) < count:
        if not traffic.chats or traffic.chance.random() < 0.2:
            traffic.begin_chat()
        else:
            traffic.continue_chat()
    return traffic.requests
