"""Part P: a small team's stack. Open WebUI, two nodes under auto, and two llama.cpp in router mode."""

import json
import random
import re
import subprocess
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from harness.checks import Checks, metric, run_part, until, want
from harness.nodes import Node, start_cluster
from harness.processes import HOST, PORTS, Testbed, fetch

Messages = list[dict[str, str]]

MANUAL = Path(__file__).parents[3] / "docs/llama-cpp-and-ollama.md"
WORDS = "time year people way day thing life child world school family group country hand".split()
SIMILARITY = "--slot-prompt-similarity 0"
TURNS = 6
QUEUE_WAIT_SECONDS = 30  # the default for chats, which the upload has to outlast
# Chats, how many run at a time, and the words of their common system prompt.
FEW_CHATS = [(2, 2, 0), (6, 3, 0), (3, 3, 500)]
MANY_CHATS = (12, 12, 500)  # more than the eight slots
OFFLINE_WEBUI = {
    "OFFLINE_MODE": "true",
    "HF_HUB_OFFLINE": "1",
    "ENABLE_VERSION_UPDATE_CHECK": "false",
    "ENABLE_COMMUNITY_SHARING": "false",
    "ENABLE_PIP_INSTALL_FRONTMATTER_REQUIREMENTS": "false",
    "ANONYMIZED_TELEMETRY": "false",
    "DO_NOT_TRACK": "true",
    "SCARF_NO_ANALYTICS": "true",
    "ENABLE_OLLAMA_API": "false",
}


def prose(seed: object, words: int) -> str:
    """Return a text that is the same for the same seed. Each word is one token."""
    return " ".join(random.Random(str(seed)).choices(WORDS, k=words))


def start_llama(bed: Testbed, *flags: object) -> int:
    """Start llama-server with one thread, and return its port."""
    port = next(PORTS)
    options = f"--host {HOST} --port {port} --threads 1 --poll 0 --offline".split()
    server = bed.start(bed.tools / "llama/bin/llama-server", *options, *flags)
    server.wait_until(lambda: fetch(port, "/health"))
    return port


def start_nodes(bed: Testbed, engines: list[int], *flags: str) -> list[Node]:
    """Start a node for each entry of flags, and wait until all have healthy backends."""
    nodes = start_cluster(bed, [f"http://{HOST}:{port}" for port in engines], [*flags])

    def is_ready(node: Node) -> bool:
        backends = node.admin.status()["backends"]
        return all(b["health"] == "healthy" and b["models"] for b in backends)

    for node in nodes:
        node.wait_until(partial(is_ready, node))
    return nodes


class WebUI:
    """A running Open WebUI with the settings of docs/clients.md, and its first user."""

    def __init__(self, bed: Testbed, chats: Node, embeddings: Node) -> None:
        self.port = next(PORTS)
        self.token = ""
        settings = {
            "DATA_DIR": str(bed.scratch),
            "OPENAI_API_BASE_URL": f"http://{HOST}:{chats.port}/v1",
            "OPENAI_API_KEY": "none",
            "ENABLE_FORWARD_USER_INFO_HEADERS": "true",
            "RAG_EMBEDDING_ENGINE": "openai",
            "RAG_EMBEDDING_MODEL": "embed",
            "RAG_OPENAI_API_BASE_URL": f"http://{HOST}:{embeddings.port}/v1",
            "RAG_OPENAI_API_KEY": "none",
        }
        program = bed.tools / "open-webui/bin/open-webui"
        options = f"serve --host {HOST} --port {self.port}".split()
        server = bed.start(program, *options, **settings, **OFFLINE_WEBUI)
        server.wait_until(lambda: fetch(self.port, "/health"), 400)
        user = {"name": "Ada", "email": "ada@example.com", "password": "only-a-test-1A"}
        self.token = json.loads(fetch(self.port, "/api/v1/auths/signup", user))["token"]

    def ask(
        self, path: str, body: bytes | None = None, kind: str = "application/json"
    ) -> str:
        """GET a path as the user, or POST a body. Raise OSError unless it succeeds."""
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        url = f"http://{HOST}:{self.port}{path}"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(urllib.request.Request(url, body, headers), timeout=600) as r:
            return str(r.read().decode())

    def chat(self, messages: Messages) -> tuple[str, int]:
        """Stream one turn. Return its text, and the tokens that llama.cpp had cached."""
        body = {"model": "chat", "messages": messages, "stream": True, "max_tokens": 8}
        stream = self.ask("/api/chat/completions", json.dumps(body).encode())
        events = [json.loads(e) for e in re.findall(r"^data: (\{.*)", stream, re.M)]
        deltas = [choice["delta"] for e in events for choice in e.get("choices", [])]
        want(events and "timings" in events[-1], "the stream is", stream[-300:])
        text = "".join(delta.get("content") or "" for delta in deltas)
        return text, events[-1]["timings"]["cache_n"]

    def upload(self, text: str) -> Any:
        """Attach a text, and return the state of its file once it is embedded or has failed."""
        head = 'Content-Disposition: form-data; name="file"; filename="notes.txt"'
        form = f"--x\r\n{head}\r\nContent-Type: text/plain\r\n\r\n{text}\r\n--x--\r\n"
        path = "/api/v1/files/?process_in_background=false"
        file = self.ask(path, form.encode(), "multipart/form-data; boundary=x")
        return json.loads(self.ask(f"/api/v1/files/{json.loads(file)['id']}"))["data"]


class Stack:
    """The servers of the part. Chats enter at one node, and embeddings at the other."""

    def __init__(self, bed: Testbed) -> None:
        self.bed = bed
        presets = bed.scratch / "presets.ini"
        presets.write_text("[embed]\nembedding = true\n")
        models = bed.tools / "small-models"
        flags = ["--models-dir", models, "--models-preset", presets, "--metrics"]
        self.engines = [start_llama(bed, *flags) for _ in range(2)]
        own = "--max-active auto --access-log-user --access-log {}.jsonl"
        self.nodes = start_nodes(bed, self.engines, own.format(0), own.format(1))
        self.ui = WebUI(bed, *self.nodes)

    def log(self, node: int) -> list[Any]:
        """Return a node's access log."""
        lines = (self.bed.scratch / f"{node}.jsonl").read_text().splitlines()
        return [entry for entry in map(json.loads, lines) if entry.get("model")]

    def list_models(self) -> str:
        """Open WebUI offers the models of both servers."""
        listed = {m["id"] for m in json.loads(self.ui.ask("/api/models"))["data"]}
        want({"chat", "embed"} <= listed, listed)
        return "chat and embed are listed"

    def hold_chats(self, seed: str) -> str:
        """Three chats take turns. Each follow-up goes to the engine that has its chat."""
        before = len(self.log(0))
        histories: list[Messages] = [[] for _ in range(3)]
        hits = []
        for turn in range(3):
            for n, messages in enumerate(histories):
                words = 8 if turn else 100
                asked = prose((seed, n, turn), words)
                messages.append({"role": "user", "content": asked})
                text, cached = self.ui.chat(messages)
                hits.append(cached)
                messages.append({"role": "assistant", "content": text})
        until(lambda: len(self.log(0)) == before + 9, 10, "the log lacks turns", 0.2)
        entries = self.log(0)[before:]
        used = [{entry["backend"] for entry in entries[n::3]} for n in range(3)]
        want(all(len(backends) == 1 for backends in used), used)
        want(min(hits[3:]) > 100, "the turns found so many tokens cached:", hits)
        want(all(entry.get("user") for entry in entries), "a turn has no end user")
        return "6 of 6 follow-ups kept their engine and found their chat cached"

    def upload(self) -> str:
        """Upload ever longer texts, until a chunk has waited for longer than a chat may.

        Chats go on beside each upload."""
        for kilobytes in (110, 330, 990):
            before, began = len(self.log(1)), time.monotonic()
            with ThreadPoolExecutor(1) as pool:
                chats = pool.submit(self.hold_chats, f"beside {kilobytes}")
                state = self.ui.upload(prose(kilobytes, 180 * kilobytes))
                took = time.monotonic() - began
                chats.result()
            want(state.get("status") == "completed", state.get("error"))
            time.sleep(2)  # for the last lines of the log
            chunks = self.log(1)[before:]
            want({entry["status"] for entry in chunks} == {200}, "a chunk was refused")
            waited = max(entry.get("queued", 0) for entry in chunks)
            if waited > QUEUE_WAIT_SECONDS:
                return f"{kilobytes} kB in {len(chunks)} chunks took {took:.0f} s; the longest wait in the queue was {waited:.0f} s; beside it, {chats.result()}"
        raise AssertionError(f"no chunk waited long: the last upload took {took:.0f} s")

    def read_status(self) -> str:
        """Both nodes read the engines' load, count no restart, and advise nothing."""
        for node in self.nodes:
            status = node.admin.status()
            want(not status["findings"], status["findings"])
            for b in status["backends"]:
                is_quiet = not b.get("notes") and not b.get("recent_restarts")
                want(is_quiet and not b.get("load_unknown"), b)
        admin = self.nodes[0].admin.url.removeprefix("http://")
        command = [str(self.bed.kvca), "status", "--admin", admin]
        printed = subprocess.check_output(command, text=True, timeout=30)
        want("Start it with" not in printed, printed)
        cards = json.loads(fetch(self.nodes[0].port, "/v1/models"))["data"]
        want(all(card["status"]["value"] == "loaded" for card in cards), cards)
        return "no finding and no note at either node; both models are listed as loaded"


def manuals_flags() -> list[str]:
    """Return the flags of the manual's llama.cpp command, after its model and address."""
    command = re.search(r"llama-server --model .*\\\n(.*)", MANUAL.read_text())
    if command is None:
        raise ValueError(f"{MANUAL} has no llama-server command of two lines")
    return command[1].split()


def computed_tokens(
    bed: Testbed, flags: list[str], traffic: tuple[int, int, int]
) -> int:
    """Hold chats on two new servers behind two nodes, and count the computed prompt tokens.

    The model is the tiny one: the counts depend on the slots, and not on the weights."""
    chats, at_a_time, system_words = traffic
    model = ["--model", bed.tools / "model/model.gguf", "--alias", bed.model]
    engines = [start_llama(bed, *model, *flags) for _ in range(2)]
    nodes = start_nodes(bed, engines, "", "")

    def hold(chat: int) -> None:
        system = [{"role": "system", "content": prose("system", system_words)}]
        messages = system if system_words else []
        for turn in range(TURNS):
            asked = prose((chat, turn), 6 if turn else 90)
            messages.append({"role": "user", "content": asked})
            body = {"model": bed.model, "messages": messages, "max_tokens": 12}
            answer = fetch(nodes[(chat + turn) % 2].port, "/v1/chat/completions", body)
            messages.append(json.loads(answer)["choices"][0]["message"])

    with ThreadPoolExecutor(at_a_time) as pool:
        list(pool.map(hold, range(chats)))
    counter = "llamacpp:prompt_tokens_total"
    tokens = sum(metric(f"http://{HOST}:{port}", counter) for port in engines)
    bed.cleanup.close()
    return round(tokens)


def compare_flags(bed: Testbed, traffic: tuple[int, int, int]) -> str:
    """The manual's command is within 10 % of the best for a few chats. Many need the flag."""
    flags = manuals_flags()
    want(SIMILARITY.split()[0] not in flags, "the manual's command has", SIMILARITY)
    plain = computed_tokens(bed, flags, traffic)
    flagged = computed_tokens(bed, flags + SIMILARITY.split(), traffic)
    seen = f"{plain} tokens by the manual's command, {flagged} with {SIMILARITY}"
    want(flagged < plain if traffic == MANY_CHATS else plain <= 1.1 * flagged, seen)
    return seen


def main(bed: Testbed, checks: Checks) -> None:
    """Run all checks."""
    for traffic in [*FEW_CHATS, MANY_CHATS]:
        name = "{} chats, {} at a time, with a system prompt of {} words".format(
            *traffic
        )
        checks.run(name, compare_flags, bed, traffic, seconds=300)
    stack = Stack(bed)
    checks.run("Open WebUI lists the models", stack.list_models, seconds=60)
    checks.run("chats keep their engine", stack.hold_chats, "first", seconds=300)
    checks.run("an upload waits for over 30 s", stack.upload, seconds=900)
    checks.run("status gives no wrong advice", stack.read_status, seconds=60)


if __name__ == "__main__":
    run_part(main)
