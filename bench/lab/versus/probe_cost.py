"""Measures the CPU of a real vLLM's API process behind one node of KVCA and behind a cluster.

`make versus RUN=probes` runs it in a network namespace. The sides take turns on one engine, and count
CPU seconds, so a busy machine will do.
"""

import argparse
import json
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from threading import Event

from processes import HOST, PORTS, START_SECONDS, Testbed, executable, fetch, testbed
from routers import start_kvca
from timed_fleet import MODEL, TimedFleet, require_own_network, start_timed_fleet

CHATS = 8
ANSWER_TOKENS = 200
WARM_SECONDS = 8
MOST_RATIO = 1.3


@dataclass(frozen=True)
class Usage:
    """The totals of an API process at one moment."""

    cpu_seconds: float
    tokens: float
    at: float

    @staticmethod
    def read(fleet: TimedFleet) -> "Usage":
        """Raise OSError if the engine has ended. The API process is the launcher's only child."""
        launcher = fleet.launcher.child.pid
        page = fetch(fleet.engines[0].port, "/metrics").splitlines()
        (line,) = (s for s in page if s.startswith("vllm:generation_tokens_total"))
        return Usage(child_cpu(launcher), float(line.split()[-1]), time.monotonic())


def child_cpu(parent: int) -> float:
    """Return the CPU seconds of a process's children, without those of their own children."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = path.read_text().rpartition(")")[2].split()
        except OSError:  # the process has ended
            continue
        if int(fields[1]) == parent:
            ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def chat(ports: list[int], stop: Event) -> None:
    """Stream one answer after another, each through a random node. Raise OSError if one fails."""
    while not stop.is_set():
        messages = [{"role": "user", "content": f"Hello {random.random()}"}]
        body = dict(model=MODEL, messages=messages, seed=ANSWER_TOKENS, stream=True)
        headers = {"Content-Type": "application/json"}
        with closing(HTTPConnection(HOST, random.choice(ports), START_SECONDS)) as node:
            node.request("POST", "/v1/chat/completions", json.dumps(body), headers)
            answer = node.getresponse()
            if answer.status != 200 or b"[DONE]" not in answer.read():
                raise OSError(f"a chat has failed with the status {answer.status}")


def measure(bed: Testbed, fleet: TimedFleet, nodes: int, seconds: float) -> float:
    """Start so many nodes, and return the cores that the API process takes behind them."""
    ports = [next(PORTS) for _ in range(nodes)]
    backend = f"--backend=http://{HOST}:{fleet.engines[0].port}"
    start_kvca(bed, "kvca", [backend, "--max-index-bytes=32MiB"], ports)
    stop = Event()
    with ThreadPoolExecutor(CHATS) as pool:
        chats = [pool.submit(chat, ports, stop) for _ in range(CHATS)]
        try:
            time.sleep(WARM_SECONDS)
            before = Usage.read(fleet)
            time.sleep(seconds)
            after = Usage.read(fleet)
        finally:
            stop.set()
        for client in chats:
            client.result()
    took, cpu = after.at - before.at, after.cpu_seconds - before.cpu_seconds
    print(
        f"{bed.kvca.name}, nodes: {nodes}, {cpu:.2f} CPU seconds in {took:.1f} s,",
        f"{(after.tokens - before.tokens) / took:.0f} tokens a second",
        flush=True,
    )
    return cpu / took


def main() -> int:
    """Fail if the cluster costs over MOST_RATIO times the CPU of one node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tools", type=Path, required=True, help="of install.sh")
    parser.add_argument("--kvca", type=executable, default="bin/kvca")
    parser.add_argument("--earlier", type=executable, help="a release to show too")
    parser.add_argument("--nodes", type=int, default=16)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=25, help="of each turn")
    args = parser.parse_args()
    if args.nodes < 2 or args.rounds < 1 or args.seconds <= 0:
        parser.error("want at least 2 nodes, 1 round, and some seconds")
    require_own_network(parser, "versus-probes")
    sides = [(args.kvca, 1), (args.kvca, args.nodes)]
    if args.earlier:
        sides.append((args.earlier, args.nodes))
    cores = [0.0] * len(sides)
    with testbed(args.tools, args.kvca) as engine:
        flags = ["--stream-interval=1"]
        fleet = start_timed_fleet(engine, True, 1, flags, whole_metrics=True)
        for _ in range(args.rounds):
            for i, (kvca, nodes) in enumerate(sides):
                with testbed(args.tools, kvca) as bed:
                    cores[i] += measure(bed, fleet, nodes, args.seconds) / args.rounds
    for (kvca, nodes), mean in zip(sides, cores, strict=True):
        print(f"{kvca.name}, nodes: {nodes}, {mean:.3f} cores, {mean / cores[0]:.2f}x")
    return 0 if cores[1] <= MOST_RATIO * cores[0] else 1


if __name__ == "__main__":
    sys.exit(main())
