"""Chats and batches of several tenants, which go on until their gateway ends."""

import json
import math
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from http.client import HTTPException
from itertools import count
from threading import Event, Thread

from client import CHAT_PATH, SILENCE_SECONDS, Call
from mock_clients import spell
from mock_workloads import Text
from tenant_meter import TENANT_SEED, TENANTS
from timed_fleet import MODEL
from timed_workloads import Chance, answer_text
from tool_calls import CALL_SEED, TOOLS
from tuned import TUNED

CONVERSATIONS = 20  # for each turn a second
DRAIN_SECONDS = 30  # the longest wait for the answers of chats that count


@dataclass(frozen=True)
class Chats:
    """Conversations with a common system prompt, whose answers are streamed."""

    system_tokens: int = 1000
    most_messages: int = 12  # then a conversation begins anew
    answers: tuple[int, int] = (60, 180)  # tokens
    per_second: int = 1  # turns


@dataclass(frozen=True)
class Batch:
    """Workers that each send one question after another. The ranges are in tokens."""

    workers: int
    prompts: tuple[int, int]
    answers: tuple[int, int]
    work: str  # the tokens that measure its throughput: "prompt" or "output"
    documents: tuple[Text, ...] = ()  # each prompt begins with one
    requests: float = math.inf  # after which a worker ends
    ramp_seconds: float = 8  # in which the workers start


DOCUMENTS = tuple(Text(f"document {i}", 16_000) for i in range(4))
BATCHES = {
    "long": Batch(160, (8000, 30_000), (100, 300), "prompt"),
    "short": Batch(400, (200, 600), (300, 900), "output"),
    "prefixes": Batch(400, (200, 600), (150, 450), "output", DOCUMENTS),
    "classification": Batch(48, (2000, 12_000), (2, 5), "prompt"),
    "reasoning": Batch(300, (200, 600), (800, 2400), "output"),
}


def key_of(tenant: str) -> str:
    """Return a tenant's API key."""
    return f"{tenant}-{'0123456789abcdef' * 2}"


@dataclass
class TenantClients:
    """The clients of one run. To end them, set stopped, end the gateway, and call join."""

    ports: list[int]
    words: list[str]
    seed: int
    batches_stream: bool = True
    limits_answers: bool = (
        False  # by max_tokens, for models whose random weights never stop
    )
    router: str = "kvca"
    chats_call_tools: bool = False  # as tool_calls.py describes
    stopped: Event = field(default_factory=Event)
    calls: list[Call] = field(default_factory=list)
    threads: list[Thread] = field(default_factory=list)

    def start(self, tenant: str, traffic: Chats | Batch) -> None:
        """Start the traffic of one of TENANTS."""
        if isinstance(traffic, Chats):
            self.spawn(self.chat, tenant, traffic)
            return
        for number in range(traffic.workers):
            self.spawn(self.work, tenant, traffic, number)

    def spawn(self, run: Callable[..., object], *arguments: object) -> None:
        """Run a function in a thread."""
        thread = Thread(target=run, args=arguments, daemon=True)
        thread.start()
        self.threads.append(thread)

    def join(self) -> None:
        """Wait for all threads."""
        for thread in self.threads:
            thread.join(SILENCE_SECONDS)

    def ended(self) -> bool:
        """Report whether no client is left."""
        return not any(thread.is_alive() for thread in self.threads)

    def await_chats(self, begin: float, end: float) -> list[Call]:
        """Return copies of the chats that began between two times, once they have ended or after DRAIN_SECONDS.

        All traffic goes on meanwhile. Without this wait, only the quickest answers would count.
        """
        chats = [c for c in self.calls if c.tenant == "chat" and begin <= c.start < end]
        deadline = time.monotonic() + DRAIN_SECONDS
        while time.monotonic() < deadline:
            if all(chat.failed or chat.last_token < math.inf for chat in chats):
                break
            time.sleep(0.2)
        return [replace(chat) for chat in chats]

    def chat(self, tenant: str, chats: Chats) -> None:
        """Send turns at random times, however long the answers take."""
        chance = Chance(self.seed)
        system = Text("chat", chats.system_tokens)
        conversations = [
            [("system", system)] for _ in range(CONVERSATIONS * chats.per_second)
        ]
        while not self.stopped.wait(chance.expovariate(chats.per_second)):
            messages = chance.choice(conversations)
            tokens = chance.randint(*chats.answers)
            if len(messages) >= chats.most_messages:
                del messages[1:]
            messages.append(("user", chance.text(chance.randint(30, 300))))
            self.spawn(self.send, tenant, messages.copy(), tokens)
            messages.append(("assistant", answer_text(tokens)))

    def work(self, tenant: str, batch: Batch, number: int) -> None:
        """Be one worker of a batch."""
        chance = Chance(f"{tenant} {number} {self.seed}")
        pause = batch.ramp_seconds * number / batch.workers
        for sent in count():
            if sent >= batch.requests or self.stopped.wait(pause):
                return
            messages = [("user", chance.text(chance.randint(*batch.prompts)))]
            if batch.documents:
                messages.insert(0, ("system", chance.choice(batch.documents)))
            call = self.send(tenant, messages, chance.randint(*batch.answers))
            pause = 1 if call.failed else 0

    def write_request(
        self, call: Call, texts: list[tuple[str, Text]]
    ) -> tuple[str, str]:
        """Return the path and the body of a call."""
        messages = [{"role": r, "content": spell(t, self.words)} for r, t in texts]
        body: dict[str, object] = {"model": MODEL}
        if call.answer_tokens == 0:
            body |= {"input": messages[-1]["content"], "encoding_format": "base64"}
            return "/v1/embeddings", json.dumps(body)
        body["messages"] = messages
        if self.limits_answers:
            body |= {
                "max_tokens": call.answer_tokens,
                "ignore_eos": True,
                "temperature": 0,
            }
        else:
            seed = TENANTS.index(call.tenant) * TENANT_SEED + call.answer_tokens
            if self.chats_call_tools and call.tenant == "chat":
                seed += CALL_SEED
                body["tools"] = TOOLS
            body["seed"] = seed
        if call.streamed:
            body |= {"stream": True, "stream_options": {"include_usage": True}}
        return CHAT_PATH, json.dumps(body)

    def send(self, tenant: str, texts: list[tuple[str, Text]], tokens: int) -> Call:
        """Send one request to a random node, and read its answer. A failure is printed."""
        streamed = tokens > 0 and (tenant == "chat" or self.batches_stream)
        call = Call(tokens, streamed, tenant)
        self.calls.append(call)
        headers = {"Authorization": f"Bearer {key_of(tenant)}"}
        if tuned := TUNED.get(self.router):
            headers |= tuned.chat_headers if tenant == "chat" else tuned.batch_headers
        try:
            call.post(
                random.choice(self.ports), *self.write_request(call, texts), headers
            )
        except (OSError, HTTPException, ValueError) as error:
            call.failed = not self.stopped.is_set()
            if call.failed:
                seconds = time.monotonic() - call.start
                print(f"{tenant}, after {seconds:.1f} s: {error!r}", flush=True)
        return call
