"""upgrade.py EARLIER KVCA: three nodes with tenants go from one program to the other and back, node by node under load.

Two nodes have the files, and the third has joined them. The clients stand for a load balancer that checks /readyz and repeats nothing.
No request may fail, and neither a tenant's limit nor a fixed --max-active may double.
No node may report that a peer has other settings. Before each restart a key is created and an earlier one is revoked, and all nodes must
keep agreeing on every key.
"""

import hashlib
import http.client
import json
import os
import random
import re
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http import HTTPStatus
from pathlib import Path

from engines import SGLANG_MODEL
from harness.nodes import Node, await_links, new_node
from harness.processes import HOST, PORTS, Testbed, fetch, testbed
from sglang_apis import CHAT, MESSAGES, RESPONSES, make_body, new_text, post

TENANTS = ("legal", "sales", "support")
CLIENTS = 9
TURNS = 4
# How long the load goes on after each restart.
STAY_SECONDS = 3
# This tenant's clients keep asking for more than twice its limit of concurrent requests.
CAPPED, CAP, CAPPED_CLIENTS = "capped", 2, 5
# With so many slots on each engine, most clients wait in the queue.
SLOTS = 2


def restart(node: Node, program: Path, peers: list[Node]) -> None:
    """Let the node drain if it runs, and start the program in its place."""
    if node.pid_file.exists():
        node.child.terminate()
        node.finish(60)
    node.kvca = program
    node.run(*(peer.join_flag() for peer in peers))


def takes_requests(node: Node) -> bool:
    """Ask at the clients' port, as a load balancer does."""
    return node.is_ready(node.port)


def make_nodes(bed: Testbed, engines: list[int], max_active: str) -> list[Node]:
    """Start the engines, and write the nodes' files. A tenant's key is its name."""
    tenants: list[dict[str, object]] = [
        {"name": t, "keys": ["sha256:" + hashlib.sha256(t.encode()).hexdigest()]}
        for t in (CAPPED, *TENANTS)
    ]
    tenants[0]["limits"] = {"concurrent": CAP}
    (bed.scratch / "keys.yaml").write_text(json.dumps({"tenants": tenants}))
    (bed.scratch / "secret").write_text(os.urandom(32).hex())
    (bed.scratch / "hash.key").write_text(os.urandom(16).hex())
    secrets = ["--cluster-secret-file=secret", "--hash-key-file=hash.key"]
    source = [*secrets, "--keys-file=keys.yaml", f"--max-active={max_active}"]
    for port in engines:
        flags = [f"--listen={HOST}:{port}", f"--model={bed.model}"]
        engine = bed.start(bed.kvca, "simulate-engine", *flags)
        engine.wait_until(partial(fetch, port, "/v1/models"))
        source.append(f"--backend=http://{HOST}:{port}")
    return [
        new_node(bed, name, *flags, "--drain-delay=1s", f"--state-dir={name}.state")
        for name, flags in (("gw-1", source), ("gw-2", source), ("gw-3", secrets))
    ]


def converse(nodes: list[Node], done: threading.Event, client: int) -> Counter[str]:
    """Hold conversations until done is set, and count how the requests end."""
    ends: Counter[str] = Counter()
    while not done.is_set():
        path, turns = random.choice((CHAT, MESSAGES, RESPONSES)), [new_text(600)]
        for _ in range(TURNS):
            body = make_body(path, turns, random.random() < 0.5, tokens=20)
            node = random.choice([n for n in nodes if takes_requests(n)])
            try:
                answer = post(node.port, path, body, TENANTS[client % len(TENANTS)])
            except (OSError, http.client.HTTPException) as error:
                ends[repr(error)] += 1
                continue
            failure = f"{answer.status} {answer.text[-200:]}"
            ends["answered" if answer.succeeded() else failure] += 1
            turns += ["yes", new_text(40)]
    return ends


def exceed_cap(
    nodes: list[Node], done: threading.Event
) -> tuple[Counter[str], list[tuple[float, float]]]:
    """Ask as the capped tenant. Return the failures other than 429, and when each response began and ended."""
    failures: Counter[str] = Counter()
    spans = []
    while not done.wait(0.05):
        body = make_body(CHAT, [new_text(100)], True, tokens=20)
        node = random.choice([n for n in nodes if takes_requests(n)])
        try:
            answer = post(node.port, CHAT, body, CAPPED)
        except (OSError, http.client.HTTPException) as error:
            failures[repr(error)] += 1
            continue
        if answer.succeeded():
            spans.append((answer.began, time.monotonic()))
        elif answer.status != HTTPStatus.TOO_MANY_REQUESTS:
            failures[f"{answer.status} {answer.text[-200:]}"] += 1
    return failures, spans


def most_at_once(spans: list[tuple[float, float]]) -> int:
    """Count in the middle of each request, since its ends include time outside the gateway."""
    middles = [(began + ended) / 2 for began, ended in spans]
    return max((sum(a <= at <= b for a, b in spans) for at in middles), default=0)


def watch_engines(engines: list[int], done: threading.Event) -> int:
    """Return the most requests that an engine has had at once."""
    gauge = re.compile(r"^vllm:num_requests_(?:running|waiting)\b\S* (\S+)$", re.M)
    most = 0
    while not done.wait(0.05):
        for port in engines:
            counts = gauge.findall(fetch(port, "/metrics"))
            most = max(most, round(sum(map(float, counts))))
    return most


def reported_differences(nodes: list[Node]) -> set[str]:
    """Return the differences from its peers that each node's status shows."""
    return {
        f"{status['node']} on {member['name']}: {member['differs']}"
        for status in (
            json.loads(fetch(n.admin_port, "/cluster/status")) for n in nodes
        )
        for member in status["members"]
        if member.get("differs")
    }


def change_keys(program: Path, node: Node, works: dict[str, bool]) -> None:
    """Create two keys at a node, revoke the oldest one that works, and note that in works."""

    def run(*words: str) -> str:
        command = [str(program), "key", *words, f"--admin={HOST}:{node.admin_port}"]
        return subprocess.check_output(
            command, text=True, stderr=subprocess.DEVNULL, timeout=30
        )

    for _ in range(2):
        works[run("create", f"--tenant={TENANTS[0]}").strip()] = True
    oldest = next(key for key in works if works[key])
    run("revoke", oldest)
    works[oldest] = False


def wrong_keys(nodes: list[Node], works: dict[str, bool]) -> set[str]:
    """Describe each key that a node treats otherwise than works says."""
    body = make_body(CHAT, ["hello"], False, tokens=1)
    return {
        f"key {number} gets {status} at port {node.port}"
        for number, key in enumerate(works)
        for node in nodes
        if (status := post(node.port, CHAT, body, key).status)
        != (HTTPStatus.OK if works[key] else HTTPStatus.UNAUTHORIZED)
    }


def upgrade_and_roll_back(
    earlier: Path, current: Path, max_active: str, step: int
) -> bool:
    """Report whether no request has failed, no limit has doubled and no settings have differed. With the step -1 the joined node goes first."""
    with testbed(current.parent, current, SGLANG_MODEL) as bed:
        engines = [next(PORTS), next(PORTS)]
        nodes, done = make_nodes(bed, engines, max_active), threading.Event()
        for node in nodes:
            restart(node, earlier, nodes)
        await_links(nodes)
        with ThreadPoolExecutor(CLIENTS + CAPPED_CLIENTS + 1) as pool:
            clients = pool.map(partial(converse, nodes, done), range(CLIENTS))
            capped = [
                pool.submit(exceed_cap, nodes, done) for _ in range(CAPPED_CLIENTS)
            ]
            watcher = pool.submit(watch_engines, engines, done)
            differences: set[str] = set()
            works: dict[str, bool] = {}
            try:
                for program in (current, earlier):
                    for node in nodes[::step]:
                        time.sleep(STAY_SECONDS)
                        differences |= reported_differences(nodes)
                        change_keys(current, random.choice(nodes), works)
                        restart(node, program, nodes)
                        node.wait_until(partial(node.is_linked, len(nodes)))
                        node.wait_until(partial(fetch, node.port, "/readyz"))
                        differences |= wrong_keys(nodes, works)
                time.sleep(STAY_SECONDS)
            finally:
                done.set()
            ends: Counter[str] = sum(clients, Counter())
    ends = sum((client.result()[0] for client in capped), ends)
    of_tenant = most_at_once([s for client in capped for s in client.result()[1]])
    on_engine = watcher.result()
    answered = ends.pop("answered", 0)
    print(
        f"upgrade and rollback with --max-active {max_active}: {answered} answered, failures: {dict(ends)}; "
        f"at most {on_engine} requests on an engine, and {of_tenant} of a tenant with a limit of {CAP}; "
        f"{sum(works.values())} created and {len(works) - sum(works.values())} revoked keys; "
        f"differences: {sorted(differences)}"
    )
    keeps_slots = max_active == "auto" or SLOTS <= on_engine < 2 * SLOTS
    keeps_cap = CAP <= of_tenant < 2 * CAP
    return answered > 0 and not ends and not differences and keeps_slots and keeps_cap


def main() -> None:
    earlier, current = (Path(path).resolve() for path in sys.argv[1:])
    runs = (("auto", 1), (str(SLOTS), 1), ("auto", -1))
    passed = [upgrade_and_roll_back(earlier, current, *run) for run in runs]
    sys.exit(not all(passed))


if __name__ == "__main__":
    main()
