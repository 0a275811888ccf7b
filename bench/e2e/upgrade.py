"""upgrade.py EARLIER KVCA: three nodes with tenants go from one program to the other and back, node by node under load.

Two nodes have the files, and the third has joined them. The clients stand for a load balancer that checks /readyz and repeats nothing.
"""

import hashlib
import http.client
import json
import os
import random
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from engines import SGLANG_MODEL
from processes import HOST, PORTS, Process, Testbed, fetch, testbed
from routers import linked
from sglang_apis import CHAT, MESSAGES, RESPONSES, make_body, new_text, post

TENANTS = ("legal", "sales", "support")
CLIENTS = 9
TURNS = 4
# How long the load goes on after each restart.
STAY_SECONDS = 3


class Node:
    """A node's addresses and settings, which outlast its process."""

    def __init__(self, name: str, flags: list[str]) -> None:
        self.port, self.admin, self.gossip = next(PORTS), next(PORTS), next(PORTS)
        self.flags = (
            flags
            + f"""--node-name {name} --listen {HOST}:{self.port} --admin {HOST}:{self.admin}
            --gossip {HOST}:{self.gossip} --link {HOST}:{next(PORTS)} --drain-delay 1s""".split()
        )
        self.process: Process | None = None

    def restart(self, bed: Testbed, program: Path, peers: list["Node"]) -> Process:
        """Let the running process drain, and start the program."""
        if self.process:
            self.process.child.terminate()
            self.process.finish(60)
        joins = [f"--join={HOST}:{peer.gossip}" for peer in peers]
        self.process = bed.start(program, "serve", *self.flags, *joins)
        return self.process

    def is_ready(self) -> bool:
        """Ask as a load balancer does."""
        with suppress(OSError, http.client.HTTPException):
            fetch(self.port, "/readyz")
            return True
        return False


def make_nodes(bed: Testbed) -> list[Node]:
    """Start the engines, and write the nodes' files. A tenant's key is its name."""
    tenants = [
        {"name": t, "keys": ["sha256:" + hashlib.sha256(t.encode()).hexdigest()]}
        for t in TENANTS
    ]
    (bed.scratch / "keys.yaml").write_text(json.dumps({"tenants": tenants}))
    (bed.scratch / "secret").write_text(os.urandom(32).hex())
    (bed.scratch / "hash.key").write_text(os.urandom(16).hex())
    secrets = ["--cluster-secret-file=secret", "--hash-key-file=hash.key"]
    source = [*secrets, "--keys-file=keys.yaml", "--max-active=auto"]
    for _ in range(2):
        port = next(PORTS)
        flags = [f"--listen={HOST}:{port}", f"--model={bed.model}"]
        engine = bed.start(bed.kvca, "simulate-engine", *flags)
        engine.wait_until(partial(fetch, port, "/v1/models"))
        source.append(f"--backend=http://{HOST}:{port}")
    return [Node("gw-1", source), Node("gw-2", source), Node("gw-3", secrets)]


def converse(nodes: list[Node], done: threading.Event, client: int) -> Counter[str]:
    """Hold conversations until done is set, and count how the requests end."""
    ends: Counter[str] = Counter()
    while not done.is_set():
        path, turns = random.choice((CHAT, MESSAGES, RESPONSES)), [new_text(600)]
        for _ in range(TURNS):
            body = make_body(path, turns, random.random() < 0.5, tokens=20)
            node = random.choice([n for n in nodes if n.is_ready()])
            try:
                answer = post(node.port, path, body, TENANTS[client % len(TENANTS)])
            except (OSError, http.client.HTTPException) as error:
                ends[repr(error)] += 1
                continue
            failure = f"{answer.status} {answer.text[-200:]}"
            ends["answered" if answer.succeeded() else failure] += 1
            turns += ["yes", new_text(40)]
    return ends


def main() -> None:
    earlier, current = (Path(path).resolve() for path in sys.argv[1:])
    with testbed(current.parent, current, SGLANG_MODEL) as bed:
        nodes, done = make_nodes(bed), threading.Event()
        processes = [node.restart(bed, earlier, nodes) for node in nodes]
        for node, process in zip(nodes, processes, strict=True):
            process.wait_until(partial(linked, node.admin, len(nodes)))
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = pool.map(partial(converse, nodes, done), range(CLIENTS))
            try:
                for program in (current, earlier):
                    for node in nodes:
                        time.sleep(STAY_SECONDS)
                        process = node.restart(bed, program, nodes)
                        process.wait_until(partial(linked, node.admin, len(nodes)))
                time.sleep(STAY_SECONDS)
            finally:
                done.set()
            ends: Counter[str] = sum(clients, Counter())
    answered = ends.pop("answered", 0)
    print(f"upgrade and rollback: {answered} answered, failures: {dict(ends)}")
    sys.exit(bool(ends) or not answered)


if __name__ == "__main__":
    main()
