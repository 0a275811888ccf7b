"""A node whose one engine has far too many agents, so that they take turns. Parts E and T send real clients to it."""

import http.client
import json
import threading
import time
import uuid
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Self

from harness.checks import until, want
from harness.nodes import Node
from harness.processes import Process

# The cache holds eight prompts of the simulated agents.
CACHE_TOKENS = 100_000
PROMPT_TOKENS = 12_000
PATIENT_AGENTS = 24
# The longest hold of each real agent, which follows from its timeout.
FULL_HOLD_SECONDS = {"claude": 540, "codex": 270}
# Sessions rotate once any request has waited for minutes, so a request may start after this share of its longest hold.
LONG_HOLD_SHARE = 0.2
# Holds begin before the caches are full. Until the first answers have ended, a newcomer may still get a place.
SETTLE_SECONDS = 25
IMPATIENT = "impatient"


class OverloadedNode:
    """Has held turns when it is entered. One of its simulated agents names a timeout of 60 s, and the others 600 s."""

    def __init__(
        self, work: str, kvca: str, bench: str, models: str, *flags: str
    ) -> None:
        """models has commas between the engine's names. The simulated agents ask for the first."""
        self.work, self.bench, self.models, self.flags = work, bench, models, flags
        name = f"overloaded-{uuid.uuid4().hex[:6]}"
        self.engine = Process(work, f"{name}-engine")
        self.node = Node(work, name, kvca)
        self.access_log = Path(work, f"{name}.access")
        self.address = f"127.0.0.1:{self.node.port}"
        self.ended = threading.Event()
        self.agents: list[threading.Thread] = []

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.ended.set()
        self.engine.end()  # first, or the node would wait for all answers
        self.node.end()
        for agent in self.agents:
            agent.join(10)

    def start(self) -> None:
        log = self.engine.log
        sizes = ["-backends", "1", "-speed", "1", "-cache-tokens", str(CACHE_TOKENS)]
        files = ["-turns", str(log.with_suffix(".json"))]
        self.engine.start(
            [self.bench, "scripted", "-models", self.models, *sizes, *files]
        )
        _, url = until(lambda: log.read_text().strip(), 20, "the engine does not start")
        self.node.run(
            f"--backend={url}", f"--access-log={self.access_log}", *self.flags
        ).ready()
        for kind, timeout in [("patient", 600)] * PATIENT_AGENTS + [(IMPATIENT, 60)]:
            agent = threading.Thread(target=self.converse, args=(kind, timeout))
            agent.start()
            self.agents.append(agent)
        until(self.holds_many, 360, "few turns are held", pause=1)
        time.sleep(SETTLE_SECONDS)

    def holds_many(self) -> bool:
        waiting: float = self.node.admin.metric("kvca_sessions_waiting")
        return waiting >= PATIENT_AGENTS / 2

    def converse(self, kind: str, timeout: int) -> None:
        """Play one session until the end. The access log has its failures."""
        session, model = uuid.uuid4().hex, self.models.partition(",")[0]
        messages = [{"role": "user", "content": session + " abc" * PROMPT_TOKENS}]
        while not self.ended.wait(1):
            body = {"model": model, "stream": True, "max_tokens": 30}
            headers = {
                "Content-Type": "application/json",
                "X-Request-Id": f"{kind}-{time.monotonic_ns()}",
                "X-Session-Id": session,
                "X-Stainless-Timeout": str(timeout),
            }
            to_node = http.client.HTTPConnection(self.address, timeout=timeout)
            with closing(to_node), suppress(OSError, http.client.HTTPException):
                text = json.dumps(body | {"messages": messages})
                to_node.request("POST", "/v1/chat/completions", text, headers)
                to_node.getresponse().read()
            messages.append({"role": "assistant", "content": "Fine."})
            messages.append({"role": "user", "content": "Go on."})

    def served(self) -> list[dict[str, Any]]:
        """Return the access log. Without --max-active, a line's queued is the time for which it was held."""
        time.sleep(2)  # the log is written in the background
        return [json.loads(line) for line in self.access_log.read_text().splitlines()]

    def holds_of(self, name: str, endpoint: str, turns: int) -> str:
        """Want so many turns of the only client of an endpoint, all answered, and one of them after a long hold."""
        lines = [r for r in self.served() if r["endpoint"] == endpoint]
        statuses = [r["status"] for r in lines]
        want(len(lines) >= turns and set(statuses) == {200}, name, "got", statuses)
        holds = [round(r.get("queued", 0)) for r in lines]
        share = max(holds) / FULL_HOLD_SECONDS[name]
        want(LONG_HOLD_SHARE <= share <= 1, name, "had no long hold:", holds)
        return f"{name} was held for {holds} s"

    def no_hold_of_impatient(self) -> str:
        lines = [r for r in self.served() if r["request_id"].startswith(IMPATIENT)]
        held = sum(r.get("queued", 0) > 0 for r in lines)
        text = f"{held} of {len(lines)} turns with a timeout of 60 s were held"
        want(lines and not held, text)
        return text
