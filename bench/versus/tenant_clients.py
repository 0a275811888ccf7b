"""Chats and batches of several tenants, which go on until their gateway ends."""

import json
import math
import random
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from threading import Event, Thread

from mock_clients import SILENCE_SECONDS, TOKEN, spell
from mock_workloads import Text
from processes import HOST
from tenant_meter import TENANT_SEED, TENANTS
from timed_fleet import MODEL
from timed_workloads import Chance, answer_text

RAMP_SECONDS = 8  # in which a batch starts its workers
CONVERSATIONS, MOST_MESSAGES = 20, 12


@dataclass(frozen=True)
class Batch:
    """Workers that each send one question after another. The ranges are in tokens."""

    workers: int
    prompts: tuple[int, int]
    answers: tuple[int, int]
    work: str  # the tokens that measure its throughput: "prompt" or "output"
    documents: tuple[Text, ...] = ()  # each prompt begins with one


DOCUMENTS = tuple(Text(f"document {i}", 16_000) for i in range(4))
BATCHES = {
    "long": Batch(160, (8000, 30_000), (100, 300), "prompt"),
    "short": Batch(400, (200, 600), (300, 900), "output"),
    "prefixes": Batch(400, (200, 600), (150, 450), "output", DOCUMENTS),
}


def key_of(tenant: str) -> str:
    """Return a tenant's API key."""
    return f"{tenant}-{'0123456789abcdef' * 2}"


@dataclass
class Call:
    """One request. Its times are those of time.monotonic."""

    tenant: str
    answer_tokens: int
    start: float = field(default_factory=time.monotonic)
    first_token: float = math.inf
    last_token: float = math.inf  # of a whole answer
    failed: bool = False


@dataclass
class TenantClients:
    """The clients of one run. To end them, set stopped, end the gateway, and call join."""

    ports: list[int]
    words: list[str]
    seed: int
    stopped: Event = field(default_factory=Event)
    calls: list[Call] = field(default_factory=list)
    threads: list[Thread] = field(default_factory=list)

    def start(self, tenant: str) -> None:
        """Start the chats, or one of BATCHES."""
        if tenant not in BATCHES:
            self.spawn(self.chat)
            return
        for number in range(BATCHES[tenant].workers):
            self.spawn(self.work, tenant, number)

    def spawn(self, run: Callable[..., object], *arguments: object) -> None:
        """Run a function in a thread."""
        thread = Thread(target=run, args=arguments, daemon=True)
        thread.start()
        self.threads.append(thread)

    def join(self) -> None:
        """Wait for all threads."""
        for thread in self.threads:
            thread.join(SILENCE_SECONDS)

    def chat(self) -> None:
        """Send about one turn a second, however long the answers take."""
        chance = Chance(self.seed)
        conversations = [[("system", Text("chat", 1000))] for _ in range(CONVERSATIONS)]
        while not self.stopped.wait(chance.expovariate(1)):
            messages, tokens = chance.choice(conversations), chance.randint(60, 180)
            if len(messages) >= MOST_MESSAGES:
                del messages[1:]
            messages.append(("user", chance.text(chance.randint(30, 300))))
            self.spawn(self.send, "chat", messages.copy(), tokens)
            messages.append(("assistant", answer_text(tokens)))

    def work(self, tenant: str, number: int) -> None:
        """Be one worker of a batch."""
        batch, chance = BATCHES[tenant], Chance(f"{tenant} {number} {self.seed}")
        pause = RAMP_SECONDS * number / batch.workers
        while not self.stopped.wait(pause):
            messages = [("user", chance.text(chance.randint(*batch.prompts)))]
            if batch.documents:
                messages.insert(0, ("system", chance.choice(batch.documents)))
            call = self.send(tenant, messages, chance.randint(*batch.answers))
            pause = 1 if call.failed else 0

    def send(self, tenant: str, texts: list[tuple[str, Text]], tokens: int) -> Call:
        """Send one request to a random node, and read its stream. A failure is printed."""
        messages = [{"role": r, "content": spell(t, self.words)} for r, t in texts]
        seed = TENANTS.index(tenant) * TENANT_SEED + tokens
        body = {"model": MODEL, "messages": messages, "seed": seed, "stream": True}
        body["stream_options"] = {"include_usage": True}
        call = Call(tenant, tokens)
        self.calls.append(call)
        try:
            self.post(call, json.dumps(body))
        except (OSError, HTTPException, ValueError) as error:
            call.failed = not self.stopped.is_set()
            if call.failed:
                seconds = time.monotonic() - call.start
                print(f"{tenant}, after {seconds:.1f} s: {error!r}", flush=True)
        return call

    def post(self, call: Call, body: str) -> None:
        """Raise OSError, HTTPException or ValueError unless the answer is whole."""
        headers = {
            "Content-Type": "application/json",
            "Authorization": f"Bearer {key_of(call.tenant)}",
        }
        port, tail = random.choice(self.ports), b""
        with closing(HTTPConnection(HOST, port, SILENCE_SECONDS)) as connection:
            connection.request("POST", "/v1/chat/completions", body, headers)
            stream = connection.getresponse()
            while piece := stream.read1():
                tail = tail[-20:] + piece
                if call.first_token == math.inf and TOKEN.search(tail):
                    call.first_token = time.monotonic()
        if b"[DONE]" not in tail:
            raise ValueError(f"got {stream.status}, which ends in {tail[-300:]!r}")
        call.last_token = time.monotonic()
