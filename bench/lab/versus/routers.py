"""The routers under comparison, with their default policies for caches, behind nginx."""

import json
from collections.abc import Sequence
from functools import partial

from workloads import (
    KVCA_AGENTS,
    KVCA_AUTO,
    KVCA_QUEUE,
    LEAST_REQUEST,
    LOAD_SECONDS,
    SESSION_WAIT,
)

from harness.nodes import new_node, run_cluster
from harness.processes import HOST, PORTS, Testbed, fetch, greet

KVCA_FLAGS = {
    LEAST_REQUEST: ["--policy=least-request"],
    SESSION_WAIT: ["--session-wait=4m"],
    KVCA_AUTO: ["--max-active=auto", "--queue-wait=10m"],
    KVCA_AGENTS: ["--max-active=auto", "--queue-wait=10m", "--session-wait=4m"],
    KVCA_QUEUE: ["--max-active=6", "--queue-wait=10m"],
}
SETTLE_SECONDS = 3  # for the replicas of a router to find each other


def start_kvca(
    bed: Testbed, name: str, backends: list[str], ports: list[int]
) -> list[int]:
    """Start a cluster with a node on each port, and return their admin ports.

    backends are the flags that name the engines.
    """
    nodes = [new_node(bed, f"node-{port}", port=port) for port in ports]
    run_cluster(nodes, "--access-log", "-", *backends, *KVCA_FLAGS.get(name, []))
    return [node.admin_port for node in nodes]


def serves_all(port: int, model: str, engines: int) -> bool:
    """Report whether a rival answers and takes all engines for healthy."""
    workers = json.loads(fetch(port, "/workers"))["workers"]
    healthy = {worker["url"] for worker in workers if worker["is_healthy"]}
    return len(healthy) == engines and bool(greet(port, model))


def start_rival(
    bed: Testbed,
    name: str,
    urls: list[str],
    ports: list[int],
    flags: Sequence[str] = (),
) -> None:
    """Start smg, smg-mesh or vllm-router on each port. flags override the defaults."""
    program = name.removesuffix("-mesh")
    mesh = {port: next(PORTS) for port in ports}
    for port in ports:
        options = f"""--policy cache_aware --host {HOST} --port {port}
            --prometheus-host {HOST} --prometheus-port {next(PORTS)}""".split()
        if program == "smg":
            options = ["launch", *options, "--disable-tokenizer-autoload"]
        if name == "smg-mesh":
            options += ["--enable-mesh", f"--mesh-server-name=node-{port}"]
            options += [f"--mesh-host={HOST}", f"--mesh-port={mesh[port]}"]
            if port != ports[0]:
                options += [f"--mesh-peer-urls={HOST}:{mesh[ports[0]]}"]
        options += flags
        folder = "vllm-router-0.2" if program == "vllm-router" else program
        path = bed.tools / folder / "bin" / program
        replica = bed.start(path, *options, "--worker-urls", *urls, HF_HUB_OFFLINE="1")
        replica.wait_until(partial(serves_all, port, bed.model, len(urls)))


def start_balancer(
    bed: Testbed, upstreams: list[int], method: str = "", port: int = 0
) -> int:
    """Start nginx before the ports, and return its own. Without a method it does round-robin."""
    port = port or next(PORTS)
    servers = " ".join(f"server {HOST}:{upstream};" for upstream in upstreams)
    if method:
        servers = f"{method}; {servers}"
    config = bed.scratch / f"nginx-{port}.conf"
    config.write_text(f"""
        daemon off; master_process off; user root root; pid nginx.pid;
        events {{ worker_connections 4096; }}
        http {{
            access_log off; client_body_buffer_size 1m;
            client_body_temp_path .; proxy_temp_path .;
            fastcgi_temp_path .; scgi_temp_path .; uwsgi_temp_path .;
            proxy_buffering off; proxy_http_version 1.1; proxy_next_upstream off;
            proxy_set_header Host {HOST}; proxy_read_timeout {LOAD_SECONDS}s;
            upstream replicas {{ {servers} }}
            server {{
                listen {HOST}:{port};
                location / {{ proxy_pass http://replicas; }}
                location /health {{ return 200 ready; }}
            }}
        }}""")
    program = bed.tools / "nginx/sbin/nginx"
    nginx = bed.start(program, "-p", bed.scratch, "-c", config, "-e", "stderr")
    nginx.wait_until(lambda: fetch(port, "/health"))
    return port
