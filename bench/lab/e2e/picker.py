"""Part H: a real Envoy, with the configuration in deploy/envoy, before three pickers."""

import hashlib
import http.client
import json
import os
import secrets
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import rewrite
from harness.checks import Checks, run_part, until, want
from harness.nodes import Node, start_cluster
from harness.processes import Process, Testbed, fetch
from stub_engine import DONE, TOKEN, StubEngine, call, connect

CONFIG = Path("deploy/envoy/envoy.yaml").resolve()
ENVOY, PICKERS = 10000, (9002, 9012, 9022)  # the ports in CONFIG
CHAT = "/v1/chat/completions"
CLIENTS = 32  # of the CPU measurement, as in `make bench`


def chat(*texts: str) -> dict[str, object]:
    """Return a chat in which the user and the assistant take turns."""
    roles = ("user", "assistant")
    messages = [{"role": roles[i % 2], "content": text} for i, text in enumerate(texts)]
    return {"model": "m", "messages": messages}


def no_load(nodes: list[Node]) -> str:
    """Wait up to a minute until no node holds a reservation or sees load."""
    took, _ = until(lambda: all(n.admin.idle() for n in nodes), 60, "load is left")
    return f"no load after {took:.1f} s"


def conversation(_: int) -> list[str]:
    """Hold a conversation of six turns, and return the engine of each."""
    texts, engines = [secrets.token_hex(4000)], []
    for _ in range(6):
        engines.append(json.loads(fetch(ENVOY, CHAT, chat(*texts)))["engine"])
        texts += ["Yes.", secrets.token_hex(300)]
        time.sleep(0.05)
    return engines


def follow_ups(nodes: list[Node]) -> str:
    """Check that follow-ups stay with their engine, whichever picker is asked."""
    with ThreadPoolExecutor(8) as pool:
        paths = list(pool.map(conversation, range(100)))
    kept = [path[i] == path[i - 1] for path in paths for i in range(1, len(path))]
    picked = [int(n.admin.metric("kvca_requests_total", endpoint=CHAT)) for n in nodes]
    engines = len({path[0] for path in paths})
    seen = (
        f"{sum(kept)} of {len(kept)} kept on {engines} engines; pickers took {picked}"
    )
    want(sum(kept) >= 0.98 * len(kept) and min(picked) > 100 and engines > 1, seen)
    return f"{seen}; {no_load(nodes)}"


def bodies() -> str:
    """Check the largest body, and the refusals' bodies."""
    request = chat(secrets.token_hex(16_000_000))
    checksum = hashlib.sha256(json.dumps(request).encode()).hexdigest()
    want(checksum in fetch(ENVOY, CHAT, request), "the engine got another body")
    status, answer = call(ENVOY, "POST", CHAT, {"model": "other"})
    want(status == 404 and b"model_not_found" in answer, status, answer)
    return "32 MB arrived unchanged; 404 with its message"


def open_stream() -> http.client.HTTPResponse:
    """Return a stream whose first token has been read."""
    connection = connect(ENVOY)
    body = json.dumps(chat(secrets.token_hex(1000)) | {"stream": True})
    connection.request("POST", CHAT, body, {"Connection": "close"})
    stream = connection.getresponse()
    want(stream.read(len(TOKEN)) == TOKEN, "no first token; status", stream.status)
    return stream


def leavers(nodes: list[Node]) -> str:
    """Check that load is booked during streams, and ends when their clients leave."""
    streams = [open_stream() for _ in range(30)]
    want(not any(node.admin.idle() for node in nodes), "the streams are not booked")
    for stream in streams:
        stream.close()
    return f"30 left; {no_load(nodes)}"


def stalled(nodes: list[Node]) -> str:
    """Check that the picker can end a stream that the engine leaves open."""
    rest = open_stream().read()
    want(b"--stream-idle" in rest, rest)
    return f"the client got an error event; {no_load(nodes)}"


def killed(nodes: list[Node], engines: list[StubEngine]) -> str:
    """Kill the last picker under open streams, and send new requests at once."""
    streams = [open_stream() for _ in range(30)]
    nodes[2].kill()
    requests = [chat(secrets.token_hex(1000)) for _ in range(300)]
    with ThreadPoolExecutor(8) as pool:
        statuses = list(pool.map(lambda r: call(ENVOY, "POST", CHAT, r)[0], requests))
    for engine in engines:
        engine.finish.set()
    broken = set(streams)
    for stream in streams:
        with suppress(OSError, http.client.IncompleteRead):
            if stream.read() == DONE:
                broken.remove(stream)
    own = {stream for stream in streams if stream.headers["X-Kvca-Node"] == "node-2"}
    seen = f"{len(broken)} of 30 streams broke, and it had {len(own)}"
    seen += f"; {statuses.count(200)} of 300 new requests answered"
    want(own and broken == own and set(statuses) == {200}, seen)
    return f"{seen}; {no_load(nodes[:2])}"


def cpu_seconds(process: Process) -> float:
    """Return the user and system time of a process."""
    fields = Path(f"/proc/{process.child.pid}/stat").read_text().split(")")[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def cpu(node: Node, size: int, requests: int) -> str:
    """Measure a node's CPU through both doors in turns, for a prompt of size bytes."""
    body = json.dumps(chat(secrets.token_hex(size // 2))).encode()

    def client(port: int) -> None:
        with closing(connect(port)) as connection:
            for _ in range(requests // CLIENTS):
                connection.request("POST", CHAT, body)
                want(b"sha256" in connection.getresponse().read(), "a request failed")

    def microseconds(port: int) -> float:
        before = cpu_seconds(node)
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(client, [port] * CLIENTS))
        return 1e6 * (cpu_seconds(node) - before) / requests

    rounds = [(microseconds(ENVOY), microseconds(node.port)) for _ in range(5)]
    picker, proxy = map(statistics.median, zip(*rounds, strict=True))
    return f"picker {picker:.0f} us, proxy {proxy:.0f} us"


def start_envoy(bed: Testbed, tool: str = "envoy", config: Path = CONFIG) -> Process:
    """Start Envoy, and wait until it reaches a picker."""
    options = ["-c", config, "--concurrency", 1, "--disable-hot-restart"]
    envoy = bed.start(bed.tools / tool / "bin/envoy", *options)
    envoy.wait_until(lambda: fetch(ENVOY, "/v1/models"))
    return envoy


def rewriting_routes(bed: Testbed, checks: Checks) -> None:
    """Check Envoy 1.38, which cuts a route's prefix off whatever path the picker leaves."""
    engines = [StubEngine() for _ in range(2)]
    for engine in engines:
        engine.finish.set()
    [node] = start_cluster(bed, [e.url for e in engines], [f"--picker :{PICKERS[0]}"])
    start_envoy(bed, "envoy-1.38", rewrite.write_config(CONFIG, bed.scratch))
    for name, prefix in (
        ("a rule for each API", rewrite.PER_API),
        ("one prefix", rewrite.WHOLE),
        ("a regular expression", rewrite.REGEX),
    ):
        checks.run(
            f"1.38 rewrites: {name}", rewrite.all_apis, ENVOY, prefix, seconds=60
        )
    checks.run("1.38 times out", rewrite.route_timeouts, ENVOY, node, seconds=60)


def main(bed: Testbed, checks: Checks) -> None:
    """Run the checks on a cluster, and then measure a single node."""
    engines = [StubEngine() for _ in range(4)]
    urls = [engine.url for engine in engines]
    flags = [f"--picker :{port} --debug-headers --stream-idle 15s" for port in PICKERS]
    nodes = start_cluster(bed, urls, flags)
    envoy = start_envoy(bed)
    checks.run("follow-ups", follow_ups, nodes, seconds=120)
    checks.run("bodies", bodies, seconds=60)
    checks.run("clients that leave streams", leavers, nodes, seconds=12)
    checks.run("a stream that stalls", stalled, nodes, seconds=90)
    checks.run("one picker killed", killed, nodes, engines, seconds=120)
    for process in (envoy, *nodes[:2]):
        process.kill()
    [node] = start_cluster(bed, urls, [f"--picker :{PICKERS[0]}"])
    envoy = start_envoy(bed)
    checks.run("CPU a request, 2 kB", cpu, node, 2000, 1600, seconds=200)
    checks.run("CPU a request, 400 kB", cpu, node, 400_000, 320, seconds=200)
    envoy.kill()
    node.kill()
    rewriting_routes(bed, checks)


if __name__ == "__main__":
    run_part(main)
