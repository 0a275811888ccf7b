"""Checks that KVCA fills the slots of a real llama.cpp, and never overflows a shared context.

`make versus RUN=llama` runs it in a network namespace. It counts requests, so a busy machine will do.
"""

import argparse
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

from harness.processes import (
    HOST,
    MODEL,
    PORTS,
    Testbed,
    executable,
    fetch,
    greet,
    testbed,
)
from routers import SETTLE_SECONDS, start_kvca
from timed_fleet import require_own_network

SLOTS = 4
# Each client asks at least so many questions. It goes on until the wanted number have run at once.
LEAST_QUESTIONS = 3
MOST_QUESTIONS = 40
# About 1,300 tokens. Each server reports a context of 2,048, so two prompts overflow a shared one.
DOCUMENT = "The handbook says so. " * 250
# The server's flags, and how many questions it should get at once.
SERVERS = {
    "--ctx-size 8192 --parallel 4": SLOTS,
    "--ctx-size 8192 --parallel 4 --cache-ram 0": SLOTS,
    "--ctx-size 2048": 1,
    "--ctx-size 2048 --parallel 4 --kv-unified": 1,
    # Without its cache in RAM, the server keeps idle slots as with --parallel 4.
    "--ctx-size 2048 --cache-ram 0": 1,
}


def start_server(bed: Testbed, flags: str) -> int:
    """Start llama-server, and return its port."""
    port = next(PORTS)
    options = f"--host {HOST} --port {port} --alias {MODEL} --offline --metrics --threads 1 {flags}"
    program = bed.tools / "llama/bin/llama-server"
    model = bed.tools / "model/model.gguf"
    server = bed.start(program, "--model", model, *options.split())
    server.wait_until(lambda: greet(port))
    return port


def ask(port: int, client: int, is_reached: Event) -> int:
    """Ask questions about the document, and return how many failed."""
    failed = 0
    for number in range(MOST_QUESTIONS):
        if number >= LEAST_QUESTIONS and is_reached.is_set():
            break
        messages = [
            {"role": "system", "content": DOCUMENT},
            {"role": "user", "content": f"What does rule {client}.{number} say?"},
        ]
        body = {"model": MODEL, "max_tokens": 200, "messages": messages}
        try:
            fetch(port, "/v1/chat/completions", body | {"ignore_eos": True})
        except OSError as error:
            print(f"  a request failed: {error}")
            failed += 1
    return failed


def busy_slots(server: int) -> int:
    """Count the slots that run a client's question. KVCA's own tests have another max_tokens."""
    slots = json.loads(fetch(server, "/slots"))
    return sum(s["is_processing"] and s["params"]["max_tokens"] == 200 for s in slots)


def check(server: int, ports: list[int], wanted: int) -> bool:
    """Report whether no request fails, and the wanted number run at once."""
    peak = 0
    is_reached = Event()
    with ThreadPoolExecutor(SLOTS) as pool:
        clients = [
            pool.submit(ask, ports[i % len(ports)], i, is_reached) for i in range(SLOTS)
        ]
        while not all(client.done() for client in clients):
            peak = max(peak, busy_slots(server))
            if peak >= wanted:
                is_reached.set()
            time.sleep(0.1)
    failed = sum(client.result() for client in clients)
    print(f"  {failed} requests failed; {peak} ran at once, want {wanted}")
    return failed == 0 and peak == wanted


def main() -> int:
    """Check each server behind one node and behind three. Return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tools", type=Path, required=True, help="of install.sh")
    parser.add_argument("--kvca", type=executable, default="bin/kvca")
    args = parser.parse_args()
    require_own_network(parser, "llama")
    results = []
    for flags, wanted in SERVERS.items():
        for nodes in (1, 3):
            print(f"llama-server {flags}, nodes: {nodes}", flush=True)
            with testbed(args.tools, args.kvca) as bed:
                server = start_server(bed, flags)
                ports = [next(PORTS) for _ in range(nodes)]
                start_kvca(bed, "kvca", [f"--backend=http://{HOST}:{server}"], ports)
                time.sleep(SETTLE_SECONDS)
                results.append(check(server, ports, wanted))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
