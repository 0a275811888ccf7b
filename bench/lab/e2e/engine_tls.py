"""Part R: engines with TLS. Two busy uvicorn servers take a burst, and vLLM requires a client certificate."""

import json
import os
import subprocess
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from harness.checks import Checks, run_part, want
from harness.nodes import Node, start_cluster
from harness.processes import HOST, PORTS, Process, Testbed, fetch
from stub_engine import call

HERE = Path(__file__).parent.resolve()
BURST_REQUESTS = 500
BURST_SECONDS = 2
VLLM_START_SECONDS = 900
VLLM_MODEL = "tiny-qwen3"


def issue(bed: Testbed, name: str, authority: str = "") -> None:
    """Write NAME.pem and NAME.key into the scratch folder. Without an authority, it is one itself."""
    command = f"""openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN={name}
        -keyout {name}.key -out {name}.pem""".split()
    if authority:
        command += f"""-CA {authority}.pem -CAkey {authority}.key
            -addext subjectAltName=IP:{HOST} -addext basicConstraints=CA:FALSE""".split()
    subprocess.run(
        command, cwd=bed.scratch, check=True, capture_output=True, timeout=60
    )


def start_node(bed: Testbed, ports: list[int], **files: str) -> Node:
    """Start a node for engines with TLS. files are further settings of each backend."""
    backends = [
        {"url": f"https://{HOST}:{port}", "ca_file": "engines.pem", **files}
        for port in ports
    ]
    config = bed.scratch / f"{time.monotonic_ns()}.yaml"
    config.write_text(json.dumps({"backend": backends}))
    return start_cluster(bed, [], [f"--config {config}"])[0]


def backends_of(node: Node) -> list[dict[str, Any]]:
    """Return the node's backends as its status has them."""
    return list(node.admin.status()["backends"])


def is_healthy(node: Node) -> bool:
    """Tell whether all backends are healthy."""
    return all(b["health"] == "healthy" and b["models"] for b in backends_of(node))


def chat(node: Node, model: str, number: int) -> int:
    """Send a short chat, and return its status."""
    messages = [{"role": "user", "content": f"question {number}"}]
    body = {"model": model, "messages": messages, "max_tokens": 4}
    return call(node.port, "POST", "/v1/chat/completions", body)[0]


def play_burst(bed: Testbed) -> str:
    """A burst's handshakes wait for seconds behind the servers' work, and each request is served at its first attempt."""
    ports = [next(PORTS), next(PORTS)]
    for port in ports:
        flags = f"""--host {HOST} --port {port} --lifespan off --loop uvloop
            --ssl-certfile engine.pem --ssl-keyfile engine.key""".split()
        python = bed.tools / "vllm/bin/python"
        bed.start(
            python, "-B", "-m", "uvicorn", "busy_uvicorn:app", "--app-dir", HERE, *flags
        )
    node = start_node(bed, ports)
    node.wait_until(lambda: is_healthy(node))
    began = time.monotonic()

    def send(number: int) -> tuple[float, int]:
        due = began + number * BURST_SECONDS / BURST_REQUESTS
        time.sleep(max(0, due - time.monotonic()))
        return time.monotonic() - began, chat(node, "m", number)

    with ThreadPoolExecutor(BURST_REQUESTS) as clients:
        results = list(clients.map(send, range(BURST_REQUESTS)))
    statuses = Counter(status for _, status in results)
    want(statuses[200] == BURST_REQUESTS, "the statuses are", dict(statuses))
    page = fetch(int(node.admin.url.rpartition(":")[2]), "/metrics")
    retried = "\nkvca_retries_total 0\n" not in page
    want(not retried, "requests were retried, which hides failed handshakes")
    sent, took = max(at for at, _ in results), time.monotonic() - began
    return f"{statuses[200]} sent in {sent:.1f} s, and all served after {took:.1f} s without a retry"


def start_vllm(bed: Testbed, port: int) -> Process:
    """Start vLLM with the flags of docs/engines.md, and a model without weights."""
    model = bed.scratch / "model"
    model.mkdir()
    (model / "config.json").symlink_to(HERE / "model/config.json")
    for name in ("tokenizer.json", "tokenizer_config.json"):
        (model / name).symlink_to(bed.tools / "vllm/model" / name)
    flags = """--ssl-certfile engine.pem --ssl-keyfile engine.key
        --ssl-ca-certs clients.pem --ssl-cert-reqs 2""".split()
    return bed.start(HERE / "vllm.sh", bed.tools / "vllm", model, port, *flags)


def serve_with_certificate(bed: Testbed, port: int) -> str:
    """vLLM serves a node that has a certificate of its authority."""
    vllm = start_vllm(bed, port)
    files = {"client_cert_file": "client.pem", "client_key_file": "client.key"}
    node = start_node(bed, [port], **files)
    vllm.wait_until(lambda: is_healthy(node), VLLM_START_SECONDS)
    statuses = [chat(node, VLLM_MODEL, number) for number in range(5)]
    want(set(statuses) == {200}, "the statuses are", statuses)
    return f"{len(statuses)} chats served by {backends_of(node)[0]['engine']}"


def await_advice(bed: Testbed, node: Node, advice: str) -> str:
    """Wait until kvca status prints the advice, and return the backend's error."""
    command = [str(bed.kvca), "status", "--admin", node.admin.url]

    def is_printed() -> bool:
        status = subprocess.run(command, capture_output=True, text=True, timeout=10)
        return advice in " ".join(status.stdout.split())

    node.wait_until(is_printed, 20)
    return str(backends_of(node)[0]["last_error"])


def lack_certificate(bed: Testbed, port: int) -> str:
    """Status tells a node without a certificate which settings it needs."""
    node = start_node(bed, [port])
    return await_advice(bed, node, "set client_cert_file and client_key_file")


def replace_foreign_certificate(bed: Testbed, port: int) -> str:
    """Status names a certificate of another authority, and the right one works without a restart."""
    files = {"client_cert_file": "foreign.pem", "client_key_file": "foreign.key"}
    node = start_node(bed, [port], **files)
    error = await_advice(bed, node, "reject the client certificate")
    for suffix in ("pem", "key"):
        os.replace(bed.scratch / f"renewed.{suffix}", bed.scratch / f"foreign.{suffix}")
    began = time.monotonic()
    node.wait_until(lambda: is_healthy(node), 20)
    took = time.monotonic() - began
    want(chat(node, VLLM_MODEL, 0) == 200, "the renewed certificate is not served")
    return f"{error}. With the right one it serves after {took:.0f} s"


def main(bed: Testbed, checks: Checks) -> None:
    """Run all checks. Each has its own node."""
    for authority in ("engines", "clients"):
        issue(bed, authority)
    for name in ("engine", "foreign"):
        issue(bed, name, "engines")
    for name in ("client", "renewed"):
        issue(bed, name, "clients")
    checks.run("a burst at two busy uvicorn servers", play_burst, bed, seconds=180)
    port = next(PORTS)
    for name, check in {
        "vLLM with a client certificate": serve_with_certificate,
        "vLLM without one": lack_certificate,
        "vLLM with one of another authority": replace_foreign_certificate,
    }.items():
        checks.run(name, check, bed, port, seconds=VLLM_START_SECONDS + 60)


if __name__ == "__main__":
    run_part(main)
