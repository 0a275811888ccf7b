"""Runs KVCA nodes on loopback, alone or as a cluster."""

import http.client
import json
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Self

from harness.checks import Admin, until, want
from harness.processes import HOST, PORTS, Process, Testbed, fetch, ports


class Node(Process):
    """A gateway node. Its addresses and flags outlast its process, so it can restart."""

    def __init__(
        self, work: str | Path, name: str, kvca: str | Path, listen: Sequence[int] = ()
    ) -> None:
        """listen has the ports for clients, the admin API, gossip and links. The default is free ones."""
        super().__init__(work, name)
        self.kvca = kvca
        self.port, self.admin_port, self.gossip, self.link = listen or ports(4)
        self.base = f"http://{HOST}:{self.port}"
        self.admin = Admin(f"http://{HOST}:{self.admin_port}")
        self.flags = ["--debug-headers"]  # for every run
        self.begun = 0.0  # the time of the latest run

    def run(self, *flags: str) -> Self:
        """Start the node with further flags, without waiting for it."""
        addresses = f"""--node-name {self.name} --listen {HOST}:{self.port} --admin {HOST}:{self.admin_port}
            --gossip {HOST}:{self.gossip} --link {HOST}:{self.link}""".split()
        self.start([self.kvca, "serve", *addresses, *self.flags, *flags])
        self.begun = time.monotonic()
        return self

    def join_flag(self) -> str:
        """Return the flag with which a node joins this one."""
        return f"--join={HOST}:{self.gossip}"

    def is_ready(self, port: int = 0) -> bool:
        """Ask for /readyz, by default at the admin port."""
        with suppress(OSError, http.client.HTTPException):
            fetch(port or self.admin_port, "/readyz")
            return True
        return False

    def ready(self) -> None:
        """Wait until the node is ready. Raise AssertionError if it ends or takes 15 s."""

        def has_become_ready() -> bool:
            want(self.running(), self.name, "has ended: see", self.log)
            return self.is_ready()

        until(has_become_ready, 15, f"{self.name} is not ready")

    def is_linked(self, nodes: int) -> bool:
        """Report whether the node is ready, and has a link to all others in a cluster of that size."""
        status = json.loads(fetch(self.admin_port, "/cluster/status"))
        links = sum(member.get("link") == "up" for member in status["members"])
        return bool(status["ready"]) and links == nodes - 1

    def sources(self) -> dict[str, Any]:
        """Return each backend's publisher of KV events. Of several, a live one is preferred."""
        sources = self.admin.status()["index"]["sources"]
        sources.sort(key=lambda source: source["state"] == "live")
        return {source["backend"]: source for source in sources}

    def explain(self, body: object, endpoint: str = "/v1/chat/completions") -> Any:
        """Return the node's explanation of how it would route a request."""
        path = f"/explain?endpoint={endpoint}"
        return json.loads(fetch(self.admin_port, path, body, seconds=10))


def new_node(bed: Testbed, name: str, *flags: str, port: int = 0) -> Node:
    """Return a testbed's node that has not started. It has only these flags, so no debug headers."""
    listen = [port or next(PORTS), next(PORTS), next(PORTS), next(PORTS)]
    node = bed.adopt(Node(bed.scratch, name, bed.kvca, listen))
    node.flags = list(flags)
    return node


def await_links(nodes: Sequence[Node]) -> None:
    """Wait until all nodes are ready and linked. Raise RuntimeError if one fails."""
    for node in nodes:
        node.wait_until(partial(node.is_linked, len(nodes)))


def run_cluster(nodes: Sequence[Node], *flags: str) -> None:
    """Start the nodes, let the others join the first one, and wait for their links."""
    first, *others = nodes
    first.run(*flags)
    for node in others:
        node.run(first.join_flag(), *flags)
    await_links(nodes)


def start_cluster(bed: Testbed, urls: list[str], flags: list[str]) -> list[Node]:
    """Start node-0, node-1 and so on before the engines, one node for each entry of flags."""
    nodes = [new_node(bed, f"node-{i}", *own.split()) for i, own in enumerate(flags)]
    run_cluster(nodes, *(f"--backend={url}" for url in urls))
    return nodes
