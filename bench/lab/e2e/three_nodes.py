"""What parts M, N and T share: simulated engines, and three nodes behind a balancer."""

import argparse
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from harness.checks import fetch, until
from harness.nodes import Node, run_cluster
from harness.processes import Process, ports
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
            stack.callback(node.end)
        run_cluster(nodes, "--drain-timeout=1s", *flags)
        yield stack.enter_context(Relay(*(node.port for node in nodes)))
