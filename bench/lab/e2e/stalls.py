"""The end of part B: a real vLLM whose API keeps answering while its scheduler hangs, is paused or sleeps."""

import argparse
import json
import os
import signal
import sys
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from harness.checks import Checks, fetch, until, want
from harness.nodes import Node

LOST_AFTER = 12  # seconds
TEXT = (
    "You keep the register of a lighthouse and note wind, water, ships and birds. " * 60
)


def post(url: str, body: object = None) -> str:
    """Returns the backend that a gateway names in its answer. Raises on any status but 200."""
    request = urllib.request.Request(
        url, json.dumps(body).encode(), {"Content-Type": "application/json"}
    )
    with urllib.request.urlopen(request, timeout=4 * LOST_AFTER) as answer:
        answer.read()
        return str(answer.headers.get("X-KVCA-Backend"))


def signal_children(leader: int, number: int) -> None:
    """Signals the processes of a group but its leader. vLLM's leader serves the API, and a child runs the scheduler."""
    for entry in Path("/proc").glob("[0-9]*"):
        pid = int(entry.name)
        try:
            if pid != leader and os.getpgid(pid) == leader:
                os.kill(pid, number)
        except ProcessLookupError:
            continue


class Stalls:
    """Each check stops the engine that has a conversation cached, and sends that conversation's next turn."""

    def __init__(self, node: Node, urls: dict[str, str]) -> None:
        self.node = node
        self.urls = urls
        self.pool = ThreadPoolExecutor(1)

    def ask(self, topic: str, turns: int) -> str:
        """Sends a conversation of so many turns, and returns the engine that answered."""
        messages = [{"role": "user", "content": f"{topic}. {TEXT}"}]
        messages += [
            {"role": "assistant", "content": "Noted."},
            {"role": "user", "content": "Go on."},
        ] * (turns - 1)
        return post(
            self.node.base + "/v1/chat/completions",
            {"model": "tiny-qwen3", "messages": messages, "max_tokens": 4},
        )

    @contextmanager
    def stopped(self, how: str, engine: str) -> Iterator[None]:
        """Stops the engine's scheduler, behind the gateway's back."""
        url = self.urls[engine]
        leader = int(self.node.log.with_name(f"{engine}.pid").read_text())
        if how == "stalled":
            signal_children(leader, signal.SIGSTOP)
        else:
            post(url + {"paused": "/pause?mode=keep", "asleep": "/sleep?level=0"}[how])
        try:
            yield
        finally:
            if how == "stalled":
                signal_children(leader, signal.SIGCONT)
            else:
                post(url + {"paused": "/resume", "asleep": "/wake_up"}[how])

    def await_reason(self, engine: str, reason: str | None) -> float:
        """Returns the seconds until status gives that reason for the engine, or none."""
        took, _ = until(
            lambda: self.node.admin.backend(engine).get("reason") == reason,
            2 * LOST_AFTER,
            f"the reason is not {reason}",
            pause=0.1,
        )
        return float(took)

    def check(self, reason: str) -> str:
        """The turn waits at a paused engine, and is answered by the other engine in every other case."""
        home = self.ask(reason, 1)
        with self.stopped(reason, home):
            began = time.monotonic()
            turn: Future[str] = self.pool.submit(self.ask, reason, 2)
            found = self.await_reason(home, reason)
            fetch(self.urls[home] + "/health")
            want(self.ask(reason, 3) != home, "a later turn went to the stopped engine")
            if reason != "paused":
                want(turn.result(2 * LOST_AFTER) != home, "the stopped engine answered")
            stopped = time.monotonic() - began
        back = self.await_reason(home, None)
        want(
            (turn.result(LOST_AFTER) == home) == (reason == "paused"),
            "the paused engine lost its request",
        )
        return (
            f"/health answers 200; shown after {found:.1f} s with --lost-after {LOST_AFTER}s; the waiting turn was answered by "
            f"{'the same' if reason == 'paused' else 'the other'} engine after {stopped:.1f} s; in service {back:.1f} s after it went on"
        )


def main() -> None:
    parser = argparse.ArgumentParser()
    for name in ("kvca", "work", "report"):
        parser.add_argument("--" + name, required=True)
    parser.add_argument(
        "--engine",
        action="append",
        required=True,
        help="NAME=URL, with its process group in WORK/NAME.pid",
    )
    args = parser.parse_args()
    node = Node(args.work, "gateway-stalls", args.kvca)
    node.run(
        "--lost-after",
        f"{LOST_AFTER}s",
        *(f"--backend={engine}" for engine in args.engine),
    )
    checks = Checks(args.report)
    try:
        node.ready()
        stalls = Stalls(node, dict(engine.split("=", 1) for engine in args.engine))
        for title, reason in (
            ("hangs", "stalled"),
            ("is paused", "paused"),
            ("sleeps", "asleep"),
        ):
            checks.run(
                f"the scheduler {title}", stalls.check, reason, seconds=8 * LOST_AFTER
            )
    finally:
        node.end()
    sys.exit(checks.failed > 0)


if __name__ == "__main__":
    main()
