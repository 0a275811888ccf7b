"""The end of part B: streams of a real vLLM with keep-alive comments, while it is paused through the gateway, and while it hangs.

A stopped core stands for one that is busy with an update: it steps no request, and /is_paused gets no answer.
"""

import argparse
import json
import signal
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.checks import Checks, fetch, until, want
from harness.nodes import Node
from stalls import LOST_AFTER, post, signal_children


class Stream(threading.Thread):
    """Reads a long answer, and counts its lines."""

    def __init__(self, node: Node) -> None:
        super().__init__(daemon=True)
        self.node = node
        self.events = 0
        self.comments = 0
        self.last = b""
        self.start()

    def run(self) -> None:
        body = {
            "model": "tiny-qwen3",
            "messages": [{"role": "user", "content": "Count."}],
            "max_tokens": 400,
            "ignore_eos": True,
            "stream": True,
        }
        request = urllib.request.Request(
            self.node.base + "/v1/chat/completions",
            json.dumps(body).encode(),
            {"Content-Type": "application/json"},
        )
        with urllib.request.urlopen(request, timeout=6 * LOST_AFTER) as answer:
            for line in answer:
                self.comments += line.startswith(b": keep-alive")
                if line.startswith(b"data:"):
                    self.events += 1
                    self.last = line
                if b'"error"' in line:
                    return


class Pauses:
    """Two nodes with one engine. Commands go to the first node, and each has two streams."""

    def __init__(self, nodes: list[Node], url: str, leader: int) -> None:
        self.nodes, self.url, self.leader = nodes, url, leader

    def begin_streams(self) -> list[Stream]:
        streams = [Stream(node) for node in self.nodes * 2]
        until(lambda: all(s.events > 1 for s in streams), 30, "a stream has not begun")
        return streams

    @contextmanager
    def stopped_core(self) -> Iterator[None]:
        signal_children(self.leader, signal.SIGSTOP)
        try:
            yield
        finally:
            signal_children(self.leader, signal.SIGCONT)

    def reasons(self) -> list[str | None]:
        return [node.admin.backend("engine").get("reason") for node in self.nodes]

    def answers_whether_paused(self) -> bool:
        try:
            fetch(self.url + "/is_paused", timeout=3)
        except TimeoutError:
            return False
        return True

    def check_pause(self) -> str:
        """No stream is lost."""
        streams = self.begin_streams()
        post(self.nodes[0].admin.url + "/pause?mode=keep")
        began = time.monotonic()
        try:
            with self.stopped_core():
                want(not self.answers_whether_paused(), "the core is not busy")
                time.sleep(2 * LOST_AFTER)
                want(self.reasons() == ["paused"] * 2, "the nodes say", self.reasons())
                want(all(s.is_alive() for s in streams), "a stream ended in the pause")
        finally:
            post(self.nodes[0].admin.url + "/resume")
        paused = time.monotonic() - began
        back, _ = until(lambda: not any(self.reasons()), 10, "it stays out of service")
        for stream in streams:
            stream.join(5 * LOST_AFTER)
        whole = sum(b"[DONE]" in s.last for s in streams)
        figure = (
            f"paused for {paused:.0f} s with --lost-after {LOST_AFTER}s; {whole} of {len(streams)} streams on two nodes "
            f"ended whole; in service {back:.1f} s after /resume"
        )
        want(whole == len(streams), figure)
        return figure

    def check_hang(self) -> str:
        """Every stream ends with the gateway's error, although comments keep coming."""
        streams = self.begin_streams()
        with self.stopped_core():
            took, _ = until(
                lambda: not any(s.is_alive() for s in streams),
                3 * LOST_AFTER,
                "a stream has not ended",
            )
            want(self.reasons() == ["stalled"] * 2, "the nodes say", self.reasons())
        comments = min(s.comments for s in streams)
        want(comments > 1, "the engine sent no comments")
        want(all(b"stream_broken" in s.last for s in streams), "a stream has no error")
        until(lambda: not any(self.reasons()), 3 * LOST_AFTER, "it stays stalled")
        return f"{len(streams)} streams ended with an error after {took:.1f} s, and at least {comments} comments each"


def main() -> None:
    parser = argparse.ArgumentParser()
    for name in ("kvca", "work", "report", "engine", "pid-file"):
        parser.add_argument("--" + name, required=True)
    args = parser.parse_args()
    nodes = [Node(args.work, f"gateway-pauses-{i}", args.kvca) for i in (1, 2)]
    checks = Checks(args.report)
    try:
        for node in nodes:
            node.run(
                f"--lost-after={LOST_AFTER}s",
                "--stream-keepalive=0",
                f"--backend=engine={args.engine}",
                nodes[0].join_flag(),
            )
            node.ready()
        until(lambda: nodes[1].admin.backend("engine")["peers"], 15, "no cluster")
        pauses = Pauses(nodes, args.engine, int(Path(args.pid_file).read_text()))
        for title, check in (
            ("a pause through the gateway, with a busy core", pauses.check_pause),
            ("a hang behind keep-alive comments", pauses.check_hang),
        ):
            checks.run(title, check, seconds=12 * LOST_AFTER)
    finally:
        for node in nodes:
            node.end()
    sys.exit(checks.failed > 0)


if __name__ == "__main__":
    main()
