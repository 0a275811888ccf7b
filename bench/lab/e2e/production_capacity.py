"""Part V's check that nginx, as kvca init sets it up, takes 64 nodes and carries 10,000 open streams."""

import http.client
import json
import multiprocessing
import resource
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.checks import want
from production_hosts import LAB, NAME, NODES, PROXY, file_of, run, ssh
from production_traffic import HOLD, MODEL, Client, new_mark, released

STREAMS, NODE_COUNT = 10_000, 64
NGINX_FILE, SETTINGS = "/etc/nginx/conf.d/kvca.conf", "/etc/kvca/kvca.yaml"


def begin_stream(caller: Client) -> http.client.HTTPResponse:
    message = {"role": "user", "content": f"{new_mark()} {HOLD}"}
    body = json.dumps({"model": MODEL, "stream": True, "messages": [message]})
    connection = http.client.HTTPSConnection(NAME, context=caller.tls, timeout=60)
    connection.request("POST", "/v1/chat/completions", body, caller.headers)
    answer = connection.getresponse()
    want(answer.status == 200, "status", answer.status)
    return answer


def hold_streams(caller: Client) -> None:
    """Opens all streams, lets the engines go on, and raises unless each ends whole."""
    with ThreadPoolExecutor(8) as pool:
        answers = list(pool.map(begin_stream, [caller] * STREAMS))
    released.set()
    want(all(a.read().endswith(b"[DONE]\n\n") for a in answers), "a stream is cut")


def carry_streams(init: str, caller: Client) -> str:
    """Takes the command that has written the running setup. All but its two nodes are unreachable."""
    more = " ".join(f"--node 10.1.0.{i}" for i in range(len(NODES), NODE_COUNT))
    run(f"{init.strip()} {more} -o large")
    changes = {
        file_of(PROXY, NGINX_FILE): (LAB / "operator/large/nginx/kvca.conf").read_text()
    }
    for file in (file_of(node, SETTINGS) for node in NODES):
        changes[file] = file.read_text() + f"max_connections: {STREAMS}\n"
    before = {file: file.read_text() for file in changes}
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    # The engines' connections use up half of this process's files.
    clients = multiprocessing.get_context("fork").Process(
        target=hold_streams, args=(caller,)
    )
    try:
        restart_with(changes)
        clients.start()
        clients.join()
    finally:
        released.set()
        restart_with(before)
    want(clients.exitcode == 0, "not all streams were served")
    return f"{STREAMS} streams were open at once and ended whole, with {NODE_COUNT} nodes in nginx's file"


def restart_with(files: dict[Path, str]) -> None:
    for file, text in files.items():
        file.write_text(text)
    for node in NODES:
        ssh(node, "systemctl restart kvca")
    ssh(PROXY, "systemctl restart nginx")
    time.sleep(5)
