#!/usr/bin/env python3
"""Runs three nodes among what surrounds gateways elsewhere, each part in a network namespace of its own.

    check.py balancers [SECONDS]   HAProxy as in docs/production.md, and nginx as kvca init writes it: no node is taken out, but the one that drains
    check.py restarts [SECONDS]    that nginx: the nodes are restarted in turn for SECONDS, and no request fails
    check.py names [SECONDS]       backends, peers and sources by name: name servers are silent, then they fail, SECONDS each
    check.py nginx | envoy         that proxy before each engine: a rolling restart, requests that are too long, and one that crashes engines

Needs root, bin/kvca, bin/bench, iproute2, haproxy, nginx, and Envoy as $ENVOY. The exit status is 1 where something is not as promised.
"""

import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time

import proxied_engines
from hosts import FAKE, KVCA, Processes, Traffic, ask, run_inside, status, until, whole
from nameserver import NameServer

NODES = (1, 2, 3)
RESOLV = {"balancers": "", "restarts": "", "nginx": "", "envoy": "", "names": "nameserver 10.0.0.52\nnameserver 10.0.0.53\nsearch cluster.example\n"}


def main(part, seconds):
    with tempfile.TemporaryDirectory(prefix="kvca-surroundings-") as folder, Processes(folder) as p:
        with open(folder + "/cluster.secret", "w", opener=lambda path, flags: os.open(path, flags, 0o600)) as f:
            f.write("a secret of these nodes, as long as one must be\n")
        if part in proxied_engines.LIMITS:
            faults = behind_proxy(p, part)
        else:
            faults = {"balancers": balancers, "restarts": restarts, "names": names}[part](p, seconds)
        for fault in faults:
            print("BROKEN:", fault)
        if faults:
            for n in NODES:
                print(f"--- gw-{n}\n" + "\n".join(p.log(f"gw-{n}").splitlines()[-15:]))
        return 1 if faults else 0


def start_node(p, n, join, *flags):
    p.start(
        f"gw-{n}", KVCA, "serve", "--node-name", f"gw-{n}", "--listen", f"10.0.0.{n}:8080", "--admin", f"127.0.0.{n}:8081",
        "--gossip", f"10.0.0.{n}:7946", "--link", f"10.0.0.{n}:7947", "--cluster-secret-file", p.folder + "/cluster.secret",
        *(x for j in join for x in ("--join", j)), *flags,
    )  # fmt: skip


def start_engines(p, numbers):
    for n in numbers:
        p.start(f"gpu-{n}", FAKE, "fake", "-host", f"10.0.0.{10 + n}", "-port", "8000", "-backends", "1", "-delay", "30ms")


def manual(language):
    """The configuration for a balancer in the manual."""
    with open("docs/production.md") as f:
        return re.search(f"```{language}\n(.*?)```", f.read(), re.DOTALL)[1]


def haproxy_checks(path):
    """Of each node: its state, and how many health checks have failed."""
    with socket.socket(socket.AF_UNIX) as s:
        s.connect(path)
        s.sendall(b"show stat\n")
        text = b"".join(iter(lambda: s.recv(65536), b"")).decode()
    header, *rows = [line.split(",") for line in text.strip().splitlines()]
    return {r[1]: (r[header.index("status")].split()[0], int(r[header.index("chkfail")])) for r in rows if r[1].startswith("gw-")}


def start_balanced_node(p, n):
    start_node(p, n, [f"10.0.0.{i}:7946" for i in NODES], "--drain-delay", "10s", "--backend", "gpu-1=http://10.0.0.11:8000", "--backend", "gpu-2=http://10.0.0.12:8000")


def start_cluster(p):
    start_engines(p, (1, 2))
    for n in NODES:
        start_balanced_node(p, n)
    until("three nodes that see each other", lambda: whole(NODES, ["gpu-1", "gpu-2"]))


def nginx_settings(p):
    """What kvca init writes for nginx, at port 81 and without TLS."""
    nodes = (f"--node=10.0.0.{n}" for n in NODES)
    init = [KVCA, "init", "--output", p.folder + "/setup", *nodes, "--nginx=10.0.0.1", "--backend=http://10.0.0.11:8000"]
    subprocess.run(init, check=True, stdout=subprocess.DEVNULL)
    with open(p.folder + "/setup/nginx/kvca.conf") as f:
        return re.sub(r"(?m)^ *ssl_.*\n", "", f.read()).replace("listen 443 ssl", "listen 81")


def start_nginx(p):
    with open(p.folder + "/nginx.conf", "w") as f:
        f.write(f"daemon off; pid {p.folder}/nginx.pid; error_log stderr warn; events {{}} http {{ access_log off;\n{nginx_settings(p)}}}")
    p.start("nginx", "nginx", "-c", p.folder + "/nginx.conf")


def restarts(p, seconds):
    start_cluster(p)
    start_nginx(p)
    until("nginx serves", lambda: ask("10.0.0.1", 81, "GET", "/v1/models")[0] == 200)
    traffic, stops, end = Traffic([("10.0.0.1", 81)], clients=12, pause=0.05), 0, time.monotonic() + seconds
    while time.monotonic() < end:
        n = NODES[stops % len(NODES)]
        p.stop(f"gw-{n}")
        p.running[f"gw-{n}"].wait(90)
        start_balanced_node(p, n)
        until("the node is back", lambda: whole(NODES, ["gpu-1", "gpu-2"]))
        stops += 1
    print(f"restarts: {stops} nodes were restarted behind nginx; {traffic.end()}")
    return ["requests failed"] if traffic.failures else []


def balancers(p, seconds):
    start_cluster(p)
    stats = p.folder + "/haproxy.sock"
    with open(p.folder + "/haproxy.cfg", "w") as f:
        f.write(f"global\n  stats socket {stats}\n" + manual("haproxy"))
    p.start("haproxy", "haproxy", "-f", p.folder + "/haproxy.cfg")
    start_nginx(p)
    until("both balancers serve", lambda: all(ask("10.0.0.1", port, "GET", "/v1/models")[0] == 200 for port in (80, 81)))
    traffic, faults = Traffic([("10.0.0.1", 80), ("10.0.0.1", 81)], clients=8, pause=0.2), []
    time.sleep(seconds)
    checks = haproxy_checks(stats)
    if any(seen != ("UP", 0) for seen in checks.values()):
        faults.append(f"HAProxy found fault with a node: {checks}")
    if "fail" in p.log("nginx"):
        faults.append("nginx: " + p.log("nginx")[:500])
    print(f"balancers: {seconds} s of traffic, state and failed checks at HAProxy: {checks}")
    began = time.monotonic()
    p.stop("gw-3")
    until("HAProxy takes out the node that drains", lambda: haproxy_checks(stats)["gw-3"][0] == "DOWN")
    noticed = time.monotonic() - began
    p.running["gw-3"].wait(60)
    time.sleep(5)
    print(f"balancers: a node that drains was taken out by HAProxy after {noticed:.1f} s; {traffic.end()}")
    if traffic.failures:
        faults.append("requests failed")
    return faults


def behind_proxy(p, proxy):
    backends = proxied_engines.start(p, proxy)
    for n in NODES:
        start_node(p, n, ["10.0.0.1:7946"], *backends)
    return proxied_engines.check(p, proxy, NODES)


def names(p, seconds):
    hosts = {f"gpu-{n}.kvca.test": [f"10.0.0.{10 + n}"] for n in (1, 2, 3, 4)}
    hosts |= {"pool.kvca.test": ["10.0.0.12", "10.0.0.13"], "gw.kvca.test": [f"10.0.0.{n}" for n in NODES]}
    services = {"_http._tcp.engines.kvca.test": [("gpu-4.kvca.test", 8000)]}
    dead, works = (NameServer(f"10.0.0.{n}", "kvca.test", hosts, services) for n in (52, 53))
    dead.mode = "silent"
    start_engines(p, (1, 2, 3, 4))
    for n in NODES:
        start_node(
            p, n, ["gw.kvca.test:7946"], "--backend", "gpu-1=http://gpu-1.kvca.test:8000",
            "--discover", "dns://pool.kvca.test:8000", "--discover", "srv://_http._tcp.engines.kvca.test",
        )  # fmt: skip
    backends = ["gpu-1", "10.0.0.12:8000", "10.0.0.13:8000", "gpu-4.kvca.test:8000"]
    began = time.monotonic()
    until("a cluster whole though the first name server is silent", lambda: whole(NODES, backends), 90)
    print(f"names: the first name server is silent: all known after {time.monotonic() - began:.1f} s")
    # Connections to engines are kept for 4 s, so most requests need a new one.
    traffic, faults = Traffic([(f"10.0.0.{n}", 8080) for n in NODES], clients=8, pause=5), []
    for mode in ("silent", "failing"):
        works.mode = dead.mode = mode
        before, asked = traffic.served, works.asked
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            if not whole(NODES, backends):
                faults.append(f"{mode}: " + json.dumps([[(b["id"], b["health"]) for b in status(n)["backends"]] for n in NODES]))
                break
            time.sleep(1)
        print(f"names: name servers {mode} for {seconds} s: {traffic.served - before} requests served, {len(traffic.failures)} failed, {works.asked - asked} questions")
    works.mode = "works"
    print("names:", traffic.end())
    if traffic.failures:
        faults.append("requests failed")
    faults += [f"gw-{n} removed a backend" for n in NODES if "backend removed" in p.log(f"gw-{n}")]
    return faults


if __name__ == "__main__":
    if len(sys.argv) > 3 and sys.argv[3] == "inside":
        sys.exit(main(sys.argv[1], int(sys.argv[2])))
    if len(sys.argv) < 2 or sys.argv[1] not in RESOLV:
        sys.exit(__doc__)
    part, seconds = sys.argv[1], sys.argv[2] if len(sys.argv) > 2 else {"balancers": "300", "restarts": "180", "names": "120"}.get(sys.argv[1], "0")
    sys.exit(run_inside(part, [sys.executable, __file__, part, seconds, "inside"], RESOLV[part]))
