"""Part Q: what three nodes say of the prompts' tokens, against a count with the engines' own tokenizer.

The engines are real vLLM with a GPU's timing, and llama.cpp with SmolLM2-135M. The chats quote this
repository's manual and code, which differ in their tokens per byte. Single questions have instructions in prose,
and new JSON each time.
"""

import json
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from os.path import commonprefix
from pathlib import Path
from typing import Any

from harness.checks import Checks, run_part, until, want
from harness.processes import HOST, PORTS, Process, Testbed, fetch, greet
from routers import start_kvca
from timed_fleet import MODEL, TimedEngine, launch_timed_engines

REPOSITORY = Path(__file__).resolve().parents[3]
SOURCES = [
    "".join(path.read_text() for path in sorted(REPOSITORY.glob(pattern)))
    for pattern in ("docs/*.md", "router/*/*.go")
]
PROSE = " ".join(word for word in SOURCES[0].split() if word.isalpha())
ANSWER_TOKENS = 40
MOST_ERROR = 5  # points of "allows"
# No hit tells the tokens of the instructions, so they count as if they were as dense as the JSON.
MOST_ERROR_WITHOUT_HITS = 20
MOST_FALSE_EVICTED = 2  # points, where the caches are large enough
LEAST_CAUSE = 10  # points, for a cause that a check plants
LEAST_CAUSE_SHARE = 0.8  # of all missed tokens
REQUEST_SECONDS = 600

Messages = list[dict[str, str]]


@dataclass
class Engines:
    """Two servers of one kind, and the sizes of chats that suit them."""

    name: str
    ports: list[int]
    launch: Callable[[], list[Process]]
    # tokenize returns the tokens of a chat as the engine renders it.
    tokenize: Callable[[Messages], list[int]]
    opening_bytes: int
    few_chats: int  # fit into the caches
    many_chats: int  # do not
    processes: list[Process] = field(default_factory=list)

    def start(self) -> str:
        """Start the servers, and wait for them."""
        self.processes = self.launch()
        return f"{len(self.ports)} servers"

    def stop(self) -> None:
        """Kill the servers."""
        for process in self.processes:
            process.kill()


def timed_vllm(bed: Testbed) -> Engines:
    """Return engines whose caches hold 12,288 tokens each."""
    engines = [TimedEngine(), TimedEngine()]
    flags = ["--num-gpu-blocks-override=768", "--max-model-len=8192"]

    def tokenize(messages: Messages) -> list[int]:
        asks = messages[-1]["role"] == "user"
        body = {"model": MODEL, "messages": messages, "add_generation_prompt": asks}
        return list(json.loads(fetch(engines[0].port, "/tokenize", body))["tokens"])

    def launch() -> list[Process]:
        return [launch_timed_engines(bed, engines, flags)]

    return Engines("vLLM", [e.port for e in engines], launch, tokenize, 4000, 6, 30)


def real_llama(bed: Testbed) -> Engines:
    """Return servers with two slots each, which save no further prompts."""
    ports = [next(PORTS), next(PORTS)]

    def tokenize(messages: Messages) -> list[int]:
        chat = fetch(ports[0], "/apply-template", {"messages": messages})
        body = {"content": json.loads(chat)["prompt"], "add_special": True}
        return list(json.loads(fetch(ports[0], "/tokenize", body))["tokens"])

    def launch_one(port: int) -> Process:
        options = f"""--host {HOST} --port {port} --alias {MODEL} --offline --metrics
            --threads 1 --poll 0 --parallel 2 --ctx-size 4096 --cache-ram 0"""
        model = bed.tools / "small-models/chat.gguf"
        program = bed.tools / "llama/bin/llama-server"
        server = bed.start(program, "--model", model, *options.split())
        server.wait_until(partial(greet, port, MODEL))
        return server

    def launch() -> list[Process]:
        return [launch_one(port) for port in ports]

    return Engines("llama.cpp", ports, launch, tokenize, 700, 2, 8)


class Chats:
    """Conversations with one system prompt, whose turns go to random ones of three new nodes."""

    def __init__(self, bed: Testbed, engines: Engines, count: int, seed: str) -> None:
        self.engines = engines
        self.random = random.Random(seed)
        self.ports = [next(PORTS) for _ in range(3)]
        flags = [f"--backend=e{port}=http://{HOST}:{port}" for port in engines.ports]
        self.admins = start_kvca(bed, "kvca", flags, self.ports)
        system = {"role": "system", "content": self.quote(engines.opening_bytes // 5)}
        self.chats: list[Messages] = [[system] for _ in range(count)]
        # An endless cache has each prompt with its answer.
        self.endless: list[list[int]] = []
        self.prompt_tokens = self.allowed_tokens = self.cached_tokens = 0

    def quote(self, length: int, source: str = "") -> str:
        """Return about so many characters of a source, or else of prose or of code."""
        source = source or self.random.choice(SOURCES)
        start = self.random.randrange(len(source) - 2 * length)
        return source[start : start + int(length * self.random.uniform(0.7, 1.3))]

    def play(self, turns: int) -> None:
        """Let all chats take so many turns, two at a time."""
        for _ in range(turns):
            for chat in self.chats:
                length = self.engines.opening_bytes // (1 if len(chat) == 1 else 4)
                chat.append({"role": "user", "content": self.quote(length)})
            ports = self.random.choices(self.ports, k=len(self.chats))
            with ThreadPoolExecutor(2) as clients:
                answers = list(clients.map(ask, ports, self.chats))
            for chat, answer in zip(self.chats, answers, strict=True):
                self.count(chat, answer)

    def ask_about_records(self, instructions: int, length: int, rounds: int) -> None:
        """Send instructions of about that length once a round, each time with a new record."""
        texts = [self.quote(length, PROSE) for _ in range(instructions)]
        for text in texts * rounds:
            numbers = self.random.sample(range(10**6), length // 32)
            record = json.dumps([{"id": number} for number in numbers])
            chat = [
                {"role": "system", "content": text},
                {"role": "user", "content": record},
            ]
            self.count(chat, ask(self.random.choice(self.ports), chat))

    def count(self, chat: Messages, answer: dict[str, Any]) -> None:
        """Count a turn's tokens, and add its answer to the chat."""
        prompt, usage = self.engines.tokenize(chat), answer["usage"]
        want(len(prompt) == usage["prompt_tokens"], len(prompt), "tokens, not", usage)
        shared = (len(commonprefix([prompt, earlier])) for earlier in self.endless)
        self.prompt_tokens += len(prompt)
        self.allowed_tokens += max(shared, default=0)
        self.cached_tokens += usage["prompt_tokens_details"]["cached_tokens"]
        text = answer["choices"][0]["message"]["content"]
        chat.append({"role": "assistant", "content": text})
        self.endless.append(self.engines.tokenize(chat))

    def await_health(self, health: str) -> None:
        """Wait until all nodes see all engines in that state."""

        def is_reached() -> bool:
            lists = (json.loads(fetch(admin, "/backends")) for admin in self.admins)
            return all(b["health"] == health for x in lists for b in x["backends"])

        until(is_reached, 120, f"an engine is not {health}", 0.2)

    def judge(self, cause: str, most_error: float = MOST_ERROR) -> str:
        """Compare a node's account with the count. cause is what was planted, or ""."""

        def read_whole() -> dict[str, Any]:
            (model,) = json.loads(fetch(self.admins[-1], "/cache"))["models"]
            return model if model["prompt_tokens"] == self.prompt_tokens else {}

        _, model = until(read_whole, 10, f"want {self.prompt_tokens} tokens", 0.2)
        point = self.prompt_tokens / 100
        allows, counted = 100 - model["new_tokens"] / point, self.allowed_tokens / point
        seen = f'allows {allows:.1f} %, counted {counted:.1f} %: "{model["text"]}"'
        want(model["cached_tokens"] == self.cached_tokens, "cached tokens:", seen)
        want(abs(allows - counted) <= most_error, seen)
        missed = model["missed_tokens"]
        if not cause:
            want(missed["lost"] == 0, seen)
            want(missed["evicted"] <= MOST_FALSE_EVICTED * point, seen)
            return seen
        least = max(LEAST_CAUSE * point, LEAST_CAUSE_SHARE * sum(missed.values()))
        want(missed[cause] >= least, seen)
        return seen


def ask(port: int, chat: Messages) -> dict[str, Any]:
    """Return the answer to a chat. The timed engines take the seed for its length."""
    body = {"model": MODEL, "messages": chat, "seed": ANSWER_TOKENS}
    body |= {"max_tokens": ANSWER_TOKENS}
    return dict(json.loads(fetch(port, "/v1/chat/completions", body, REQUEST_SECONDS)))


def play_roomy(bed: Testbed, engines: Engines) -> str:
    """Chats that fit show no large cause."""
    chats = Chats(bed, engines, engines.few_chats, "roomy")
    chats.play(4)
    return chats.judge("")


def play_crowded(bed: Testbed, engines: Engines) -> str:
    """Chats that do not fit show as evicted."""
    chats = Chats(bed, engines, engines.many_chats, "crowded")
    chats.play(3)
    return chats.judge("evicted")


def play_records(bed: Testbed, engines: Engines) -> str:
    """Dense text behind cached instructions is no eviction."""
    chats = Chats(bed, engines, 0, "records")
    chats.ask_about_records(1, 2 * engines.opening_bytes, 16)
    return chats.judge("")


def play_crowded_records(bed: Testbed, engines: Engines) -> str:
    """Instructions that do not fit show as evicted."""
    chats = Chats(bed, engines, 0, "crowded records")
    chats.ask_about_records(engines.many_chats, engines.opening_bytes, 2)
    return chats.judge("evicted", MOST_ERROR_WITHOUT_HITS)


def play_restart(bed: Testbed, engines: Engines) -> str:
    """Chats whose engines restart between two turns show as lost."""
    chats = Chats(bed, engines, engines.few_chats, "restart")
    chats.play(2)
    engines.stop()
    chats.await_health("unhealthy")
    engines.start()
    chats.await_health("healthy")
    chats.play(1)
    return chats.judge("lost")


def main(bed: Testbed, checks: Checks) -> None:
    """Run all checks. Each has its own nodes."""
    plays = {
        "the caches are large enough": play_roomy,
        "the caches are too small": play_crowded,
        "new JSON follows one instruction": play_records,
        "new JSON follows too many instructions": play_crowded_records,
        "the engines restart": play_restart,
    }
    for engines in (real_llama(bed), timed_vllm(bed)):
        checks.run(f"{engines.name} starts", engines.start, seconds=900)
        for name, play in plays.items():
            with ExitStack() as nodes:
                own = replace(bed, cleanup=nodes)
                checks.run(f"{engines.name}: {name}", play, own, engines, seconds=600)
        engines.stop()


if __name__ == "__main__":
    run_part(main)
