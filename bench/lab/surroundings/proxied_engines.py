"""Engines behind real nginx or Envoy, which have their default time limits. Run as a program, it is one such engine: proxied_engines.py PORT."""

import concurrent.futures
import http.server
import json
import os
import subprocess
import sys
import time

from hosts import KVCA, Processes, Traffic, ask, status, until, whole

Nodes = tuple[int, ...]

ENGINES = range(1, 9)
IDS = [f"gpu-{n}" for n in ENGINES]
# The default time limit of each proxy, in seconds.
LIMITS = {"nginx": 60, "envoy": 15}


class Engine(http.server.BaseHTTPRequestHandler):
    """Answers a chat in 0.2 s. An essay takes longer than any limit, and a fatal prompt ends the process. Both are logged."""

    protocol_version = "HTTP/1.1"

    def reply(self, code: int, text: str, kind: str = "application/json") -> None:
        self.send_response(code)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self) -> None:
        self.reply(
            200 if self.path in ("/health", "/v1/models") else 404,
            '{"data":[{"id":"fake"}]}',
        )

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        prompt = request["messages"][-1]["content"]
        if prompt.startswith(("essay", "fatal")):
            print("ran", prompt, flush=True)
        time.sleep({"essay": 300, "fatal": 0.5}.get(prompt[:5], 0.2))
        if prompt.startswith("fatal"):
            os._exit(1)
        if request.get("stream"):
            self.reply(
                200,
                'data: {"choices":[{"delta":{"content":"yes"},"finish_reason":"stop"}]}\n\ndata: [DONE]\n\n',
                "text/event-stream",
            )
        else:
            self.reply(
                200,
                '{"choices":[{"message":{"content":"yes"},"finish_reason":"stop"}]}',
            )

    def log_message(self, format: str, *args: object) -> None:
        pass


def start_engine(p: Processes, n: int) -> None:
    p.start(f"gpu-{n}", sys.executable, __file__, str(9000 + n))


def start_nginx(p: Processes) -> None:
    servers = "".join(
        f"server {{ listen 10.0.0.11:{8000 + n}; location / {{ proxy_pass http://127.0.0.1:{9000 + n}; }} }}\n"
        for n in ENGINES
    )
    with open(p.folder + "/nginx.conf", "w") as f:
        f.write(
            f"daemon off; pid {p.folder}/nginx.pid; error_log stderr crit; events {{}} http {{ access_log off;\n{servers}}}"
        )
    p.start("nginx", "nginx", "-c", p.folder + "/nginx.conf")


def start_envoy(p: Processes) -> None:
    def address(host: str, port: int) -> object:
        return {"socket_address": {"address": host, "port_value": port}}

    def typed(name: str, kind: str, **config: object) -> object:
        return {
            "name": name,
            "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters." + kind,
                **config,
            },
        }

    def listener(n: int) -> object:
        host = {
            "name": "all",
            "domains": ["*"],
            "routes": [{"match": {"prefix": "/"}, "route": {"cluster": f"gpu-{n}"}}],
        }
        manager = typed(
            "http",
            "network.http_connection_manager.v3.HttpConnectionManager",
            stat_prefix="in",
            route_config={"virtual_hosts": [host]},
            http_filters=[typed("router", "http.router.v3.Router")],
        )
        return {
            "address": address("10.0.0.11", 8000 + n),
            "filter_chains": [{"filters": [manager]}],
        }

    def cluster(n: int) -> object:
        endpoints = [
            {
                "lb_endpoints": [
                    {"endpoint": {"address": address("127.0.0.1", 9000 + n)}}
                ]
            }
        ]
        return {
            "name": f"gpu-{n}",
            "load_assignment": {"cluster_name": f"gpu-{n}", "endpoints": endpoints},
        }

    with open(p.folder + "/envoy.json", "w") as f:
        json.dump(
            {
                "static_resources": {
                    "listeners": [listener(n) for n in ENGINES],
                    "clusters": [cluster(n) for n in ENGINES],
                }
            },
            f,
        )
    p.start(
        "envoy",
        os.environ.get("ENVOY", "envoy"),
        "-c",
        p.folder + "/envoy.json",
        "--concurrency",
        "1",
        "--disable-hot-restart",
        "-l",
        "warn",
    )


def start(p: Processes, proxy: str) -> list[str]:
    """Starts the engines and their proxy, and returns the flags for the nodes."""
    for n in ENGINES:
        start_engine(p, n)
    {"nginx": start_nginx, "envoy": start_envoy}[proxy](p)
    return [
        x
        for n in ENGINES
        for x in ("--backend", f"gpu-{n}=http://10.0.0.11:{8000 + n}")
    ]


def chat(node: int, prompt: str) -> int:
    body = json.dumps(
        {"model": "fake", "messages": [{"role": "user", "content": prompt}]}
    )
    code, _ = ask(
        f"10.0.0.{node}", 8080, "POST", "/v1/chat/completions", body, timeout=300
    )
    return int(code)


def runs(p: Processes, prompt: str) -> int:
    return sum(p.log(name).count(f"ran {prompt}\n") for name in IDS)


def restart_in_turn(p: Processes, proxy: str, nodes: Nodes) -> list[str]:
    """Restarts each engine as docs/make-changes.md says."""
    traffic = Traffic([(f"10.0.0.{n}", 8080) for n in nodes], clients=12, pause=0.05)
    for n in ENGINES:
        command = [
            KVCA,
            "backend",
            "drain",
            f"gpu-{n}",
            "--wait",
            "--admin",
            "127.0.0.1:8081",
        ]
        subprocess.run(command, check=True, capture_output=True)
        p.stop(f"gpu-{n}")
        p.running[f"gpu-{n}"].wait(10)
        time.sleep(n % 3 * 2)  # some are back before a health check has missed them
        start_engine(p, n)
        command[2] = "undrain"
        subprocess.run(command, check=True, capture_output=True)
    print(f"{proxy}: {len(IDS)} engines were restarted in turn; {traffic.end()}")
    return ["requests failed"] if traffic.failures else []


def send_essays(p: Processes, proxy: str) -> list[str]:
    def send(n: int) -> int:
        time.sleep(2 * n)
        return chat(1, f"essay {n}")

    with concurrent.futures.ThreadPoolExecutor() as clients:
        codes = list(clients.map(send, range(3)))
    counts = [runs(p, f"essay {n}") for n in range(3)]
    problems = [
        f["problem"] for f in status(1)["findings"] if f["kind"] == "proxy_time_limit"
    ]
    print(
        f"{proxy}: three requests that are too long ran {counts} times, and got {codes}; status says {problems}"
    )
    faults = ["a request ran more than twice"] if max(counts) > 2 else []
    return (
        faults
        if f"timeout of {LIMITS[proxy]} s" in "".join(problems)
        else [*faults, "no finding names the limit"]
    )


def send_fatal_request(p: Processes, proxy: str, nodes: Nodes) -> list[str]:
    """Sends it six times, to each node in turn, whatever the answers say."""
    codes = []
    for node in 2 * nodes:
        codes.append(chat(node, "fatal"))
        time.sleep(0.5)
    print(
        f"{proxy}: a crashing request got {codes}, and killed {runs(p, 'fatal')} of {len(IDS)} engines"
    )
    return ["more than three engines crashed"] if runs(p, "fatal") > 3 else []


def check(p: Processes, proxy: str, nodes: Nodes) -> list[str]:
    """Returns what is not as promised."""
    until("all nodes find all engines healthy", lambda: whole(nodes, IDS))
    return (
        restart_in_turn(p, proxy, nodes)
        + send_essays(p, proxy)
        + send_fatal_request(p, proxy, nodes)
    )


if __name__ == "__main__":
    http.server.ThreadingHTTPServer.request_queue_size = 128
    http.server.ThreadingHTTPServer(
        ("127.0.0.1", int(sys.argv[1])), Engine
    ).serve_forever()
