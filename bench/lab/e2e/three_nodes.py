"""What parts M, N and T share: simulated engines, and three nodes behind a balancer."""

import argparse
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from checks import fetch, until
from node import Node, Process, ports
from relays import Relay


def new_parser(*required: str) -> argparse.ArgumentParser:
    """Returns a parser with the options of all these parts, and further ones."""
    parser = argparse.ArgumentParser()
    for name in ("kvca", "bench", "work", "report", *required):
        parser.add_argument("--" + name, required=True)
    return parser


def answers(url: str) -> bool:
    try:
        fetch(url)
    except OSError:
        return False
    return True


@contextmanager
def simulated_engine(args: argparse.Namespace) -> Iterator[int]:
    """Runs an engine of the model sim at a real one's speed, and yields its port."""
    (port,) = ports(1)
    engine = Process(args.work, "simulated")
    engine.start([args.bench, "engine", "-listen", f"127.0.0.1:{port}"])
    try:
        until(lambda: answers(f"http://127.0.0.1:{port}/health"), 20, "no engine")
        yield port
    finally:
        engine.end()


@contextmanager
def cluster(args: argparse.Namespace, *flags: str) -> Iterator[Relay]:
    """Runs three nodes, and yields a balancer that sends each request to the next."""
    nodes = [Node(args.work, f"gw-{i}", args.kvca) for i in range(3)]
    with ExitStack() as stack:
        for node in nodes:
            node.run(
                f"--join=127.0.0.1:{nodes[0].gossip}", "--drain-timeout=1s", *flags
            )
            stack.callback(node.end)
            node.ready()
        until(lambda: all(map(is_linked, nodes)), 20, "the nodes are not linked")
        yield stack.enter_context(Relay(*(node.listen for node in nodes)))


def is_linked(node: Node) -> bool:
    return (
        sum(member.get("link") == "up" for member in node.admin.status()["members"])
        == 2
    )
