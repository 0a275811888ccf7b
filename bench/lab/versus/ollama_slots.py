"""Checks that a real Ollama behind KVCA answers for one loaded model while the other is busy.

`make versus RUN=ollama` runs it in a network namespace. It judges the order of events, so a busy machine will do.
"""

import argparse
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from admission_fleets import ENGINE_CORE
from engines import create_ollama_model, start_ollama
from harness.processes import (
    HOST,
    MODEL,
    PORTS,
    START_SECONDS,
    Testbed,
    executable,
    fetch,
    greet,
    testbed,
)
from routers import SETTLE_SECONDS, start_kvca
from timed_fleet import require_own_network

# Its name comes after MODEL, so it does not name the queue that models with the same backends may share.
OTHER_MODEL = "twin:latest"
LONG_ANSWER = {"model": MODEL, "prompt": "Hello", "options": {"num_predict": 80_000}}
QUEUE_SECONDS = 10  # for a request to show in a node's queue


def start_two_models(bed: Testbed) -> int:
    """Start Ollama with one slot for each of two loaded models, and return its port."""
    port = start_ollama(bed, ENGINE_CORE).port
    # Models with the same weights would share one process, and so its slot.
    weights = bytearray((bed.tools / "model/model.gguf").read_bytes())
    weights[-2] ^= 1
    (bed.scratch / "other.gguf").write_bytes(weights)
    create_ollama_model(bed, port, OTHER_MODEL, bed.scratch / "other.gguf")
    loaded = json.loads(fetch(port, "/api/ps"))["models"]
    if len(loaded) != 2:
        raise RuntimeError(f"Ollama has loaded {loaded}: want two models")
    return port


def has_waiter(admin: int) -> bool:
    """Report whether a request waits at a node within QUEUE_SECONDS."""
    deadline = time.monotonic() + QUEUE_SECONDS
    while time.monotonic() < deadline:
        if json.loads(fetch(admin, "/cluster/status"))["queue"]["waiting"]:
            return True
        time.sleep(0.2)
    return False


def check(ports: list[int], last_admin: int) -> bool:
    """Report whether each node serves the idle model while a request for the busy one waits.

    Raise OSError if a request fails.
    """
    with ThreadPoolExecutor(1) as pool:
        with closing(HTTPConnection(HOST, ports[0], START_SECONDS)) as long:
            long.request("POST", "/api/generate", json.dumps(LONG_ANSWER))
            answer = long.getresponse()
            answer.readline()
            waiter = pool.submit(greet, ports[-1])
            waited_before = has_waiter(last_admin)
            for port in ports:
                start = time.monotonic()
                greet(port, OTHER_MODEL)
                print(f"  the idle model answered in {time.monotonic() - start:.2f} s")
            waited = waited_before and has_waiter(last_admin)
        waiter.result()
    print(f"  a request for the busy model waited in KVCA meanwhile: {waited}")
    return waited


def main() -> int:
    """Check one node and three, under auto and under a number. Return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tools", type=Path, required=True, help="of install.sh")
    parser.add_argument("--kvca", type=executable, default="bin/kvca")
    args = parser.parse_args()
    require_own_network(parser, "ollama")
    results = []
    with testbed(args.tools, args.kvca) as engine:
        backend = {"url": f"http://{HOST}:{start_two_models(engine)}", "slots": 1}
        config = engine.scratch / "kvca.yaml"
        config.write_text(json.dumps({"backend": [backend]}))
        for max_active, nodes in [("auto", 1), ("auto", 3), ("4", 3)]:
            print(f"--max-active {max_active}, nodes: {nodes}", flush=True)
            ports = [next(PORTS) for _ in range(nodes)]
            flags = [f"--config={config}", f"--max-active={max_active}"]
            with testbed(args.tools, args.kvca) as bed:
                admins = start_kvca(bed, "kvca", flags, ports)
                time.sleep(SETTLE_SECONDS)
                results.append(check(ports, admins[-1]))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
