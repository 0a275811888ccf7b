"""Part K: the scripts of docs/make-changes.md, as they are written, under load on three nodes and simulated engines.

Their `ssh` is a stand-in: it edits a node's file here, and restarts an engine's process.
"""

import argparse
import http.client
import itertools
import json
import os
import random
import re
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from harness.checks import Checks, until, want
from harness.nodes import Node
from harness.processes import Process, ports

PAGE = Path(__file__).parents[3] / "docs" / "make-changes.md"
CONVERSATIONS = 2000  # for each share
CLIENTS = 12
TURNS = 3
ANSWER_TOKENS = 8  # they take longer than the 5 ms in which nodes tell each other
LOADING = 3  # seconds for which a restarted engine is away
TRIAL = ("gpu-3", "gpu-4")
SYSTEM = {"role": "system", "content": "You keep the register of a lighthouse. " * 30}

# It returns before the engine has loaded, as systemctl does.
SSH = """#!/bin/sh
host=$1
case "$*" in
  *"sudo sed -i "*" /etc/kvca/kvca.yaml") sed -i "$5" "$WORK/$host.yaml" ;;
  *"sudo systemctl restart vllm") touch "$WORK/$host.restart"; while [ -e "$WORK/$host.restart" ]; do sleep 0.05; done ;;
  *) echo "no stand-in for: $*" >&2; exit 1 ;;
esac
"""


def block(beginning: str) -> str:
    """Returns the page's code block that begins like that."""
    blocks: list[str] = re.findall(r"```\w*\n(.*?)```", PAGE.read_text(), re.DOTALL)
    return next(text for text in blocks if text.startswith(beginning))


@dataclass
class Conversation:
    """When it began, and the backend of each turn."""

    began: float
    backends: list[str]


class Load:
    """Clients that hold unnamed conversations, and send each turn to the next node."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.done: list[Conversation] = []
        self.failures: list[str] = []
        self.seeds = itertools.count()
        self.stopping = threading.Event()
        self.threads = [threading.Thread(target=self.talk) for _ in range(CLIENTS)]
        for thread in self.threads:
            thread.start()

    def talk(self) -> None:
        connections = [
            http.client.HTTPConnection("127.0.0.1", node.port, timeout=30)
            for node in self.nodes
        ]
        while not self.stopping.is_set():
            try:
                self.done.append(self.converse(next(self.seeds), connections))
            except (OSError, http.client.HTTPException, AssertionError) as fault:
                self.failures.append(repr(fault))
                for connection in connections:
                    connection.close()
                time.sleep(0.1)

    def converse(
        self, seed: int, connections: list[http.client.HTTPConnection]
    ) -> Conversation:
        rng = random.Random(seed)
        conversation = Conversation(time.monotonic(), [])
        messages = [SYSTEM, {"role": "user", "content": rng.randbytes(1500).hex()}]
        for turn in range(TURNS):
            connection = connections[(seed + turn) % len(connections)]
            body = {"model": "sim", "messages": messages, "max_tokens": ANSWER_TOKENS}
            connection.request("POST", "/v1/chat/completions", json.dumps(body))
            answer = connection.getresponse()
            text = answer.read()
            want(answer.status == 200, answer.status, text)
            conversation.backends.append(answer.headers["X-KVCA-Backend"])
            messages.append(json.loads(text)["choices"][0]["message"])
            messages.append({"role": "user", "content": rng.randbytes(100).hex()})
        return conversation

    def since(self, moment: float) -> list[Conversation]:
        return [c for c in self.done if c.began > moment]

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()


class PageCluster:
    """The page's nodes and engines."""

    def __init__(self, work: Path, kvca: str, bench: str) -> None:
        self.work, self.kvca, self.bench = work, Path(kvca).absolute(), bench
        self.ports = {f"gpu-{i + 1}": port for i, port in enumerate(ports(5))}
        self.engines = {name: Process(str(work), name) for name in self.ports}
        self.nodes = [Node(str(work), f"gw-{i}", kvca) for i in (1, 2, 3)]
        self.stand_ins = work / "stand-ins"

    def start(self) -> None:
        self.stand_ins.mkdir(exist_ok=True)
        (self.stand_ins / "ssh").write_text(SSH)
        (self.stand_ins / "ssh").chmod(0o755)
        (self.stand_ins / "kvca").unlink(missing_ok=True)
        (self.stand_ins / "kvca").symlink_to(self.kvca)
        for name in self.ports:
            self.start_engine(name, 0)
        settings = re.sub(
            r"10\.0\.0\.1(\d):8000",
            lambda m: f"127.0.0.1:{self.ports['gpu-' + m[1]]}",
            block("backend:"),
        )
        for node in self.nodes:
            file = self.work / f"{node.name}.yaml"
            file.write_text(settings)
            node.run("--config", str(file), self.nodes[0].join_flag())
        for node in self.nodes:
            node.ready()
        until(self.is_whole, 30, "the nodes don't agree on healthy engines", pause=0.2)

    def is_whole(self) -> bool:
        return all(
            [b["health"], *b["peers"].values()] == ["healthy"] * len(self.nodes)
            for b in self.nodes[0].admin.status()["backends"]
        )

    def start_engine(self, name: str, loading: int) -> None:
        serve = (
            f'sleep {loading}; exec "$0" engine -listen 127.0.0.1:{self.ports[name]}'
        )
        self.engines[name].start(["sh", "-c", serve, self.bench])

    def run_script(self, name: str, *arguments: str) -> None:
        """Runs one of the page's scripts, and restarts the engines that it asks for."""
        environment = {
            **os.environ,
            "PATH": f"{self.stand_ins.absolute()}:{os.environ['PATH']}",
            "WORK": str(self.work),
            "KVCA_ADMIN": self.nodes[0].admin.url,
        }
        command = ["sh", "-c", block(f"# {name}"), name, *arguments]
        with subprocess.Popen(command, env=environment) as script:
            try:
                while script.poll() is None:
                    self.restart_asked()
                    time.sleep(0.05)
            finally:
                script.kill()
        want(script.returncode == 0, name, "has ended with", script.returncode)

    def restart_asked(self) -> None:
        for request in self.work.glob("gpu-*.restart"):
            self.engines[request.stem].kill()
            self.start_engine(request.stem, LOADING)
            request.unlink()

    def has_share(self, percent: int) -> bool:
        return all(
            node.admin.status()["groups"][1]["share_percent"] == percent
            for node in self.nodes
        )

    def end(self) -> None:
        for process in [*self.nodes, *self.engines.values()]:
            process.end()


def check_share(fleet: PageCluster, load: Load, percent: int) -> str:
    """Sets a share, and measures it."""
    fleet.run_script("share.sh", str(percent))
    took, _ = until(lambda: fleet.has_share(percent), 15, "no reload", pause=0.2)
    began = time.monotonic()
    until(
        lambda: len(load.since(began)) >= CONVERSATIONS,
        280,
        "too few conversations",
        pause=0.5,
    )
    seen = [c.backends for c in load.since(began)[:CONVERSATIONS]]
    share = 100 * sum(turns[0] in TRIAL for turns in seen) / len(seen)
    crossed = sum(len({backend in TRIAL for backend in turns}) > 1 for turns in seen)
    follow_ups = [a == b for turns in seen for a, b in itertools.pairwise(turns)]
    kept = sum(follow_ups) / len(follow_ups)
    figure = (
        f"in force after {took:.1f} s; {share:.1f} % of {len(seen)} conversations, {crossed} changed sides; "
        f"{kept:.3f} of follow-ups kept; {len(load.failures)} requests failed"
    )
    want(abs(share - percent) <= 3 and kept >= 0.99, figure)
    want(not crossed and not load.failures, figure, load.failures[:3])
    return figure


def check_script(fleet: PageCluster, load: Load, name: str, *arguments: str) -> str:
    """Runs a script, during which no request may fail."""
    began = time.monotonic()
    fleet.run_script(name, *arguments)
    ended = time.monotonic()
    until(lambda: load.since(ended), 15, "no conversation ends", pause=0.1)
    requests = TURNS * len(load.since(began))
    figure = f"{len(load.failures)} of {requests} requests failed in {time.monotonic() - began:.0f} s"
    want(not load.failures, figure, load.failures[:3])
    want(fleet.is_whole(), "an engine is out of service")
    return figure


def main() -> None:
    parser = argparse.ArgumentParser()
    for name in ("kvca", "bench", "work", "report"):
        parser.add_argument("--" + name, required=True)
    args = parser.parse_args()
    checks = Checks(args.report)
    fleet = PageCluster(Path(args.work), args.kvca, args.bench)
    try:
        fleet.start()
        load = Load(fleet.nodes)
        try:
            for percent in (0, 10, 50, 100, 0):
                checks.run(
                    f"share.sh {percent}",
                    check_share,
                    fleet,
                    load,
                    percent,
                    seconds=300,
                )
            successor = f"gpu-5=http://127.0.0.1:{fleet.ports['gpu-5']}"
            for script in (
                ("share.sh", "50"),
                ("restart.sh", "gpu-1", "gpu-2", "gpu-3", "gpu-4"),
                ("replace.sh", "gpu-1", successor),
            ):
                checks.run(script[0], check_script, fleet, load, *script, seconds=120)
        finally:
            load.stop()
    finally:
        fleet.end()
    sys.exit(checks.failed > 0)


if __name__ == "__main__":
    main()
