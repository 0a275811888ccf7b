"""Part G: what drives other routers and Ollama also drives KVCA."""

import json
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from engines import start_ollama
from harness.checks import Checks, run_part, until, want
from harness.nodes import start_cluster
from harness.processes import HOST, MODEL, PORTS, Testbed, fetch
from stub_engine import WAIT_SECONDS, StubEngine, call
from trainers import SKYRL_PATH, drive_trainers

# Each router's program, below the folder of the tools.
SGLANG_ROUTER = "sglang-router/bin/sglang-router"
VLLM_ROUTER = "vllm-router-0.2/bin/vllm-router"
# What a test of package main tries each flag of.
SAVED_HELP = Path("cmd/kvca/testdata/vllm-router-help.txt")


def drive_router(port: int) -> str:
    """Use a router as a training script does. Nothing here depends on which one it is."""

    def healthy() -> bool:
        with suppress(OSError):
            return call(port, "GET", "/health")[0] == 200
        return False

    def workers() -> dict[str, str]:
        listed = json.loads(fetch(port, "/workers"))["workers"]
        return {w["url"]: w.get("id", w["url"]) for w in listed if w["is_healthy"]}

    def generate() -> set[str]:
        prompts = ({"text": f"{i} prompt"} for i in range(24))
        return {json.loads(fetch(port, "/generate", p))["engine"] for p in prompts}

    kept, removed = StubEngine(), StubEngine()
    urls = {kept.url, removed.url}
    until(healthy, WAIT_SECONDS, "the router is not healthy", 0.2)
    for url in urls:
        fetch(port, "/workers", {"url": url})
    until(lambda: set(workers()) == urls, 60, "the workers are not listed", 0.2)
    want(generate() == urls, "not both workers have generated")
    want(call(port, "POST", "/flush_cache")[0] == 200, "the flush has failed")
    want(kept.flushes == removed.flushes == 1, "not both workers were flushed once")
    name = quote(workers()[removed.url], safe="")
    status, answer = call(port, "DELETE", f"/workers/{name}")
    want(status < 300, status, answer)
    until(lambda: set(workers()) == {kept.url}, 60, "the worker stays listed", 0.2)
    want(generate() == {kept.url}, "the removed worker has generated")
    return "2 workers added, listed, used and flushed; 1 removed; 48 of 48 answered"


def drive_rival(bed: Testbed, program: str, *command: str) -> str:
    """Run the script against a real router."""
    port = next(PORTS)
    options = f"""--host {HOST} --port {port} --policy round_robin --prometheus-host {HOST}
        --prometheus-port {next(PORTS)} --worker-startup-check-interval 1""".split()
    bed.start(bed.tools / program, *command, *options, HF_HUB_OFFLINE="1")
    return drive_router(port)


def drive_kvca(bed: Testbed) -> str:
    """Run the script against the trusted listener."""
    port = next(PORTS)
    start_cluster(bed, [], [f"--trusted-listen {HOST}:{port} --policy round_robin"])
    return drive_router(port)


def check_saved_help(bed: Testbed) -> str:
    """Compare the saved usage of vllm-router with the real one."""
    process = bed.start(bed.tools / VLLM_ROUTER, "--help", COLUMNS="80")
    process.finish(WAIT_SECONDS)
    usage = process.log.read_text().partition("\n\n")[0]
    want(usage.split() == SAVED_HELP.read_text().split(), SAVED_HELP, "differs:", usage)
    return f"{usage.count('[--')} flags"


def drive_ollama(bed: Testbed) -> str:
    """Run Ollama's commands through each of two nodes before two servers."""
    servers = [start_ollama(bed, "0-1").port for _ in range(2)]
    nodes = start_cluster(bed, [f"http://{HOST}:{port}" for port in servers], ["", ""])

    def ollama(port: int, *command: str) -> str:
        program = bed.tools / "ollama/bin/ollama"
        process = bed.start(program, *command, OLLAMA_HOST=f"{HOST}:{port}")
        process.finish(WAIT_SECONDS)
        return process.log.read_text(errors="replace")

    def loaded() -> int:
        return sum(MODEL in fetch(port, "/api/ps") for port in servers)

    want(loaded() == 2, "both servers are to have the model loaded")
    for port in (node.port for node in nodes):
        want(ollama(port, "list").count(MODEL) == 1, "list is to name the model once")
        want("architecture" in ollama(port, "show", "tiny"), "show says nothing")
        want(
            "eval count" in ollama(port, "run", "--verbose", "tiny", "Hi"), "no answer"
        )
        want(ollama(port, "ps").count(MODEL) == 1, "ps is to name the model once")
        ollama(port, "stop", "tiny")
        until(lambda: loaded() == 0, 30, "a server keeps the model loaded", 0.2)
    return "list, show, run, ps and stop through each node; stop unloaded both servers"


def main(bed: Testbed, checks: Checks) -> None:
    """Run all checks."""
    for rival in ([SGLANG_ROUTER, "launch"], [VLLM_ROUTER]):
        name = Path(rival[0]).name
        checks.run(f"the script on {name}", drive_rival, bed, *rival, seconds=180)
    checks.run("the script on KVCA", drive_kvca, bed, seconds=120)
    checks.run("vllm-router's flags", check_saved_help, bed, seconds=120)
    kvca = [bed.kvca, "serve", "--gossip=off", "--split=always", "--path", SKYRL_PATH]
    for name, command in (("vllm-router", [bed.tools / VLLM_ROUTER]), ("KVCA", kvca)):
        for is_split in (False, True):
            title = f"prime-rl and SkyRL on {name}, {'split' if is_split else 'whole'}"
            checks.run(title, drive_trainers, bed, command, is_split, seconds=180)
    checks.run("Ollama's program", drive_ollama, bed, seconds=360)


if __name__ == "__main__":
    run_part(main)
