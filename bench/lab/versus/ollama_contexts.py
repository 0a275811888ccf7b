"""Checks that chats behind KVCA reach a real Ollama server that reads them whole.

`make versus RUN=ollama` runs it in a network namespace, with SmolLM2-135M.
Ollama's own logs count the cuts and the loads, so a busy machine will do.
"""

import argparse
import json
import random
import re
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from engines import create_ollama_model, serve_ollama
from routers import SETTLE_SECONDS, start_kvca
from timed_fleet import require_own_network

from harness.processes import (
    HOST,
    MODEL,
    PORTS,
    Process,
    Testbed,
    executable,
    fetch,
    greet,
    testbed,
)

SHORT, LONG = 256, 2048  # tokens
PATHS = ("/api/chat", "/v1/chat/completions")
WORDS = """the river town keeps a small market where farmers sell bread and apples
    while children walk to school along an old stone bridge every morning""".split()
MAX_LOADS = 4  # for each node, since nodes see each other's loads only after seconds
FINDING_SECONDS = 20
dice = random.Random(1)


@dataclass
class Server:
    """A running Ollama."""

    port: int
    process: Process

    def count(self, pattern: str) -> int:
        """Return how often its log has a pattern."""
        return len(re.findall(pattern, self.process.log.read_text(errors="replace")))

    def cuts(self) -> int:
        """Return how many prompts it has shortened."""
        return self.count(r"truncating input")

    def loads(self) -> int:
        """Return how often it has loaded a model."""
        return self.count(r'msg="finished setting up"')

    def chats(self) -> int:
        """Return how many chats it has answered."""
        return self.count(r'POST +"/(api/chat|v1/chat)')


@dataclass
class OllamaCluster:
    """Some servers, and the ports of the nodes before them."""

    bed: Testbed
    servers: list[Server]
    ports: list[int]
    admin: int

    def ask(self, path: str, texts: list[str], num_ctx: int = 0) -> None:
        """Send a chat to any node. Raise OSError if it fails."""
        roles = ("user", "assistant")
        messages = [{"role": roles[i % 2], "content": t} for i, t in enumerate(texts)]
        options = {"num_predict": 1} | ({"num_ctx": num_ctx} if num_ctx else {})
        body = {"model": MODEL, "stream": False, "messages": messages}
        limit = {"options": options} if path == "/api/chat" else {"max_tokens": 1}
        fetch(dice.choice(self.ports), path, body | limit)

    def total(self, figure: Callable[[Server], int]) -> int:
        """Sum a figure of all servers."""
        return sum(map(figure, self.servers))


def start_server(bed: Testbed, context: int) -> Server:
    """Start Ollama with a default context in tokens, and load the model."""
    port, process = serve_ollama(bed, context)
    create_ollama_model(bed, port, MODEL, bed.tools / "small-models/chat.gguf")
    server = Server(port, process)
    if server.loads() != 1:
        raise process.failure(f"logs {server.loads()} loads: want one")
    return server


def start_fleet(bed: Testbed, servers: list[Server], nodes: int) -> OllamaCluster:
    """Start a cluster before the servers, each with the model in its default context."""
    for server in servers:
        greet(server.port)  # Ollama unloads a model after five idle minutes
    ports = [next(PORTS) for _ in range(nodes)]
    flags = [f"--backend=http://{HOST}:{server.port}" for server in servers]
    admins = start_kvca(bed, "kvca", flags, ports)
    time.sleep(SETTLE_SECONDS)
    return OllamaCluster(bed, servers, ports, admins[0])


def prose(words: int) -> str:
    """Return a text with about one token for each word."""
    return " ".join(dice.choices(WORDS, k=words))


def about(document: str) -> list[str]:
    """Return a chat whose first message Ollama drops if it is too long."""
    return [document, "I have read it.", "Sum it up."]


def report(passed: bool, text: str) -> bool:
    """Print the result of a check, and return it."""
    print(f"{'ok' if passed else 'FAILED':7}{text}", flush=True)
    return passed


def check_documents(fleet: OllamaCluster, path: str) -> bool:
    """Documents that only the long server takes are not cut, also dense ones."""
    before = fleet.total(Server.cuts)
    documents = [prose(words) for words in (240, 270, 300, 400, 600, 600)]
    documents += [" ".join(str(dice.randrange(10**4)) for _ in range(60))]
    documents.append(dice.randbytes(150).hex())
    documents.append("".join(dice.choices("河町市場橋朝", k=130)))
    for document in documents:
        fleet.ask(path, about(document))
    cuts = fleet.total(Server.cuts) - before
    return report(cuts == 0, f"{path}: {cuts} of {len(documents)} long chats were cut")


def check_growing_chats(fleet: OllamaCluster, path: str) -> bool:
    """Chats that begin on either server grow to 400 tokens, and are not cut."""
    before = fleet.total(Server.cuts)
    for _ in range(4):
        history: list[str] = []
        for _ in range(8):
            fleet.ask(path, [*history, question := prose(40)])
            history += [question, "Go on."]
    cuts = fleet.total(Server.cuts) - before
    return report(cuts == 0, f"{path}: {cuts} of 32 turns of growing chats were cut")


def check_short_chats(fleet: OllamaCluster) -> bool:
    """Each server gets at least a quarter of the short chats of four clients."""
    before = [server.chats() for server in fleet.servers]
    with ThreadPoolExecutor(4) as clients:
        list(clients.map(fleet.ask, PATHS * 30, [[prose(20)] for _ in range(60)]))
    got = [s.chats() - was for s, was in zip(fleet.servers, before, strict=True)]
    return report(min(got) >= 15, f"the servers got {got} of 60 short chats")


def cut_findings(fleet: OllamaCluster) -> list[str]:
    """Return the problems that status names as cut prompts."""
    findings = json.loads(fetch(fleet.admin, "/cluster/status"))["findings"]
    return [f["problem"] for f in findings if f["kind"] == "cut_prompts"]


def check_no_finding(fleet: OllamaCluster) -> bool:
    """Status reports no cut where there was none."""
    found = cut_findings(fleet)
    return report(not found, f"status reports these cuts: {found}")


def check_finding(fleet: OllamaCluster) -> bool:
    """Status counts what the servers have cut, and names their setting."""
    before = fleet.total(Server.cuts)
    for n in range(8):
        fleet.ask(PATHS[n % 2], about(prose(600)) if n < 6 else [prose(600)])
    cuts = fleet.total(Server.cuts) - before
    deadline, counted = time.monotonic() + FINDING_SECONDS, 0
    while counted < cuts and time.monotonic() < deadline:
        time.sleep(1)
        counts = re.findall(r"cut (\d+) of", " ".join(cut_findings(fleet)))
        counted = sum(map(int, counts))
    command = [str(fleet.bed.kvca), "status", f"--admin={HOST}:{fleet.admin}"]
    status = subprocess.run(command, capture_output=True, text=True, timeout=30).stdout
    passed = counted == cuts == 8 and "OLLAMA_CONTEXT_LENGTH" in status
    return report(passed, f"two short servers cut {cuts} chats; status says {counted}")


def check_loads(fleet: OllamaCluster, values: tuple[int, int]) -> bool:
    """Two programs with these values of num_ctx, 0 for none, cause few loads."""
    before = fleet.total(Server.loads)
    for _ in range(60):
        fleet.ask("/api/chat", [prose(20)], dice.choice(values))
    loads = fleet.total(Server.loads) - before
    text = f"num_ctx {values}, nodes {len(fleet.ports)}: {loads} loads in 60 requests"
    return report(0 < loads <= MAX_LOADS * len(fleet.ports), text)


def main() -> int:
    """Run all checks, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tools", type=Path, required=True, help="of install.sh")
    parser.add_argument("--kvca", type=executable, default="bin/kvca")
    args = parser.parse_args()
    require_own_network(parser, "ollama")
    results = []
    with testbed(args.tools, args.kvca) as engines:
        short, twin, long = (start_server(engines, n) for n in (SHORT, SHORT, LONG))
        with testbed(args.tools, args.kvca) as bed:
            fleet = start_fleet(bed, [short, long], nodes=2)
            results += [check_documents(fleet, path) for path in PATHS]
            results += [check_growing_chats(fleet, path) for path in PATHS]
            results += [check_short_chats(fleet), check_no_finding(fleet)]
        with testbed(args.tools, args.kvca) as bed:
            results.append(check_finding(start_fleet(bed, [short, twin], nodes=2)))
        for values, nodes in [((0, 1024), 1), ((512, 2048), 1), ((0, 768), 2)]:
            with testbed(args.tools, args.kvca) as bed:
                fleet = start_fleet(bed, [short, twin], nodes)
                results.append(check_loads(fleet, values))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
