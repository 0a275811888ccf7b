"""What each check of part L begins with: a new gateway before two scripted engines, one of which can be filled with requests."""

import sys
import uuid
from collections import defaultdict
from collections.abc import Iterable

from scripted_answers import mark_until
from scripted_engines import Engine, Launcher
from stalls import post
from stops_clients import KINDS, Clients, Kind, Prompt, Request, tokenize

from harness.checks import until, want
from harness.nodes import Node
from harness.processes import ports

SLOTS = 2 * len(KINDS)  # --max-num-seqs of the engine that is filled
LOST_AFTER = 15  # seconds
PATIENCE = 60  # seconds for what takes a moment on an idle machine


class TargetAndSpare:
    """The engine "target" is stopped or aborted, and "spare" is left alone. A with statement runs the gateway."""

    def __init__(
        self, kvca: str, launcher: Launcher, target: Engine, spare: Engine
    ) -> None:
        self.launcher = launcher
        self.target = target
        self.spare = spare
        self.node = Node(launcher.work, "gateway-l", kvca)
        self.trusted = f"127.0.0.1:{ports(1)[0]}"
        self.clients = Clients(self.node.base)
        self.flags: dict[str, str] = {}  # by prompt

    def __enter__(self) -> "TargetAndSpare":
        # Round robin sends new requests to the target although it is full.
        self.node.run(
            "--policy=round-robin",
            f"--lost-after={LOST_AFTER}s",
            f"--trusted-listen={self.trusted}",
            f"--backend=target={self.target.url}",
            f"--backend=spare={self.spare.url}",
            "--access-log=-",
        )
        try:
            self.node.ready()
            until(self.are_both_healthy, PATIENCE, "an engine is not in service", 0.1)
        except BaseException:
            self.node.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for flag in self.flags.values():
            self.launcher.finish_answers(flag)
        self.node.kill()

    def are_both_healthy(self) -> bool:
        backends = self.node.admin.status()["backends"]
        return [b["health"] for b in backends] == ["healthy"] * 2

    def retries(self) -> int:
        """Returns how many requests the gateway has sent to another engine."""
        return int(self.node.admin.metric("kvca_retries_total"))

    def endless_prompt(self) -> Prompt:
        """Returns a prompt whose answers go on until finish_answers is called with it."""
        flag = uuid.uuid4().hex
        prompt = tokenize(self.spare.url, mark_until(flag))
        self.flags[prompt.text] = flag
        return prompt

    def finish_answers(self, prompt: Prompt) -> None:
        self.launcher.finish_answers(self.flags[prompt.text])

    def send(self, prompt: Prompt, kinds: Iterable[Kind] = KINDS) -> list[Request]:
        return [Request(self.clients, kind, prompt) for kind in kinds]

    def use_spare(self, used: bool) -> None:
        post(f"{self.node.admin.url}/backends/spare/{'undrain' if used else 'drain'}")

    def await_begun(self, requests: list[Request]) -> None:
        """Waits until these are the requests that run on the target, and the streams among them have text."""
        self.await_load(len(requests), 0)
        streams = [r for r in requests if r.kind.stream]
        until(lambda: all(r.text for r in streams), PATIENCE, "a stream has no text")

    def await_load(self, running: int, waiting: int) -> None:
        what = f"the target does not have {running} running and {waiting} waiting"
        until(lambda: self.target.requests() == (running, waiting), PATIENCE, what, 0.1)


class Faults:
    """Collects the requests that have ended wrongly, by the kind of fault."""

    def __init__(self) -> None:
        self.requests: dict[str, list[Request]] = defaultdict(list)

    def add(self, fault: str | None, request: Request) -> None:
        if fault:
            self.requests[fault].append(request)
            print(f"e2e: {fault}: {request.describe()}", file=sys.stderr)

    def want_none(self, figure: str) -> None:
        counts = [f"{len(found)} {fault}" for fault, found in self.requests.items()]
        want(not counts, ", ".join(counts) + ";", figure)
