"""Part J: real vLLM engines whose models have linear attention, sliding windows, or speculative decoding.

For each model, the same chats go through a gateway to two engines, without KV events and then with them.
"""

import argparse
import json
import random
import shutil
import sys
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from harness.checks import Checks, fetch, until, want
from harness.nodes import Node
from harness.processes import Process, ports

Json = dict[str, Any]

CHATS = 8
TURNS = 5
DOCUMENTS = 3
WORDS = "the of and to in is that for it as with was on be by at this have from or one had not but".split()

QWEN3_5: Json = {
    "architectures": ["Qwen3_5ForCausalLM"],
    "model_type": "qwen3_5_text",
    "linear_conv_kernel_dim": 4,
    "linear_key_head_dim": 64,
    "linear_value_head_dim": 64,
    "linear_num_key_heads": 2,
    "linear_num_value_heads": 4,
    "mamba_ssm_dtype": "float32",
    "mtp_num_hidden_layers": 1,
    "rope_parameters": {
        "rope_type": "default",
        "rope_theta": 1e7,
        "partial_rotary_factor": 0.25,
    },
}
GEMMA3: Json = {
    "architectures": ["Gemma3ForCausalLM"],
    "model_type": "gemma3_text",
    "hidden_activation": "gelu_pytorch_tanh",
    "sliding_window": 1024,
    "query_pre_attn_scalar": 32,
}
# What a tiny model of another family takes from the one in model/config.json.
COMMON_KEYS = """hidden_size intermediate_size num_attention_heads head_dim vocab_size max_position_embeddings
rms_norm_eps tie_word_embeddings bos_token_id eos_token_id torch_dtype""".split()


@dataclass(frozen=True)
class Model:
    name: str
    family: Json
    layers: list[str]
    blocks: int
    layout: Json  # what the gateway must find out
    flags: tuple[str, ...] = ()
    # So many short chats overfill one cache, and after so many follow-ups the gateway must know its size.
    short_chats: int = 0
    short_follow_ups: int = 0
    size_tolerance: float = 0.2

    def write(self, base: Path, folder: Path) -> None:
        """Makes the model's folder, with the tokenizer and the sizes of the one in base."""
        shutil.copytree(
            base,
            folder,
            ignore=shutil.ignore_patterns("*.safetensors"),
            dirs_exist_ok=True,
        )
        tiny = json.loads((base / "config.json").read_text())
        config = {key: tiny[key] for key in COMMON_KEYS} | self.family
        config["num_key_value_heads"] = 1
        config["num_hidden_layers"] = len(self.layers)
        config["layer_types"] = self.layers
        (folder / "config.json").write_text(json.dumps(config))


MODELS = [
    Model(
        "hybrid",
        QWEN3_5,
        ["linear_attention"] * 3 + ["full_attention"],
        200,
        {"block_tokens": 544, "checkpoints": True, "checkpoint_tokens": 3 * 544},
        short_chats=48,
    ),
    Model(
        "window",
        GEMMA3,
        ["sliding_attention"] * 5 + ["full_attention"],
        4000,
        {"block_tokens": 32, "checkpoints": True},
        short_chats=32,
        short_follow_ups=200,  # vLLM does not tell the length of a window
        size_tolerance=0.4,  # a learned size comes from above, and settles a sixth too high
    ),
    Model(
        "drafting",
        QWEN3_5,
        ["full_attention"],
        2000,
        {"block_tokens": 32, "drafts": True},
        ("--speculative-config", '{"method": "mtp", "num_speculative_tokens": 2}'),
    ),
]


def message(role: str, *parts: tuple[str, int]) -> Json:
    """Each part is a seed and a number of words. A word is one token."""
    words = [w for seed, n in parts for w in random.Random(seed).choices(WORDS, k=n)]
    return {"role": role, "content": " ".join(words)}


@dataclass(frozen=True)
class Answer:
    backend: str
    prompt: int
    cached: int
    predicted: int | None  # by the KV index


def ask(base: str, messages: list[Json]) -> Answer:
    body = {"model": "tiny-qwen3", "messages": messages, "max_tokens": 1}
    request = urllib.request.Request(
        base + "/v1/chat/completions",
        json.dumps(body).encode(),
        {"Content-Type": "application/json"},
    )
    with urllib.request.urlopen(request, timeout=120) as answer:
        usage = json.load(answer)["usage"]
        predicted = answer.headers.get("X-KVCA-Predicted-Tokens")
        return Answer(
            answer.headers.get("X-KVCA-Backend", ""),
            usage["prompt_tokens"],
            usage["prompt_tokens_details"]["cached_tokens"],
            int(predicted) if predicted else None,
        )


def play(base: str) -> tuple[list[list[Answer]], list[Answer]]:
    """Returns the answers of each chat, and those about documents.

    The chats share a system text. They start one after another, and go on three at a time. Each document is
    asked about twice, with questions longer than a block.
    """
    system = message("system", ("system", 1150))
    talks = [[system, message("user", (f"chat {i}", 1100))] for i in range(CHATS)]
    chats: list[list[Answer]] = [[] for _ in talks]

    def take_turn(i: int) -> None:
        chats[i].append(ask(base, talks[i]))
        for role in ("assistant", "user"):
            talks[i].append(message(role, (f"{i} {len(talks[i])}", 100)))

    for i in range(CHATS):
        take_turn(i)
    with ThreadPoolExecutor(3) as pool:
        for turn in range(1, TURNS):
            list(pool.map(take_turn, random.Random(turn).sample(range(CHATS), CHATS)))
    return chats, [
        ask(base, [message("user", (f"document {d}", 1200), (f"{d} {q}?", 600))])
        for d in range(DOCUMENTS)
        for q in range(2)
    ]


class Engine:
    def __init__(self, work: str, name: str) -> None:
        self.name = name
        self.process = Process(work, name)
        self.port, self.events, self.replay = ports(3)
        self.url = f"http://127.0.0.1:{self.port}"

    def answers(self) -> bool:
        want(self.process.running(), self.name, "has ended: see", self.process.log)
        try:
            return fetch(self.url + "/health", timeout=1) is not None
        except OSError:
            return False

    def clear_cache(self) -> None:
        urllib.request.urlopen(self.url + "/reset_prefix_cache", b"", 30).close()
        ask(self.url, [message("user", ("", 1))])  # the event waits for a request


@dataclass
class EnginePair:
    """Two engines of one model. Each check returns its figure, or raises."""

    args: argparse.Namespace
    model: Model
    engines: list[Engine] = field(default_factory=list)
    computed: dict[bool, int] = field(default_factory=dict)  # by whether events are on
    indexed: list[Answer] = field(default_factory=list)
    distrusted: float = 0

    def start(self) -> str:
        folder = Path(self.args.work, "model-" + self.model.name)
        self.model.write(Path(self.args.model), folder)
        for letter in "ab":
            e = Engine(self.args.work, f"{self.model.name}-{letter}")
            self.engines.append(e)
            e.process.start(
                [*self.args.vllm, str(folder), str(e.port), "--max-model-len", "32768"]
                + list(self.model.flags),
                EVENTS=f"{e.events},{e.replay}",
                BLOCKS=str(self.model.blocks),
            )
        until(lambda: all(e.answers() for e in self.engines), 600, "no answer", 1)
        with self.gateway(self.engines) as node:
            layout = self.capacity(node)["layout"]
        want(self.model.layout.items() <= layout.items(), layout)
        return json.dumps(layout)

    def capacity(self, node: Node) -> Json:
        return dict(node.admin.backend(self.engines[0].name)["capacity"])

    @contextmanager
    def gateway(self, engines: list[Engine], events: bool = False) -> Iterator[Node]:
        """A new gateway in front of empty caches."""
        flags = ["--token-budget", "250ms"] if events else []
        for e in engines:
            flags += ["--backend", f"{e.name}={e.url}"]
            if events:
                flags += ["--events", f"{e.name}=tcp://127.0.0.1:{e.events}"]
        node = Node(self.args.work, "gateway-j", self.args.kvca).run(*flags)
        try:
            node.ready()
            until(lambda: "layout" in self.capacity(node), 15, "no metrics are read")
            for e in engines:
                e.clear_cache()
            if events:
                until(lambda: live_sources(node) == len(engines), 30, "no events")
            yield node
        finally:
            node.end()

    def keeps_follow_ups(self, events: bool) -> str:
        with self.gateway(self.engines, events) as node:
            chats, questions = play(node.base)
            self.distrusted += node.admin.metric("kvca_index_distrusted_total")
        answers = [a for chat in chats for a in chat] + questions
        self.computed[events] = sum(a.prompt - a.cached for a in answers)
        if events:
            self.indexed = answers
        kept = [
            chat[turn].backend == chat[turn - 1].backend
            for chat in chats
            for turn in range(1, TURNS)
        ]
        want(sum(kept) >= 0.98 * len(kept), f"{sum(kept)} of {len(kept)}:", chats)
        return f"{sum(kept)} of {len(kept)}"

    def events_cost_little(self) -> str:
        figure = f"{self.computed[True]} tokens against {self.computed[False]}"
        want(self.computed[True] <= 1.03 * self.computed[False], figure)
        return figure

    def predicts(self) -> str:
        """A request that the index did not answer in time has no prediction. Most must have one."""
        block = self.model.layout["block_tokens"]
        errors = [
            abs(a.predicted - a.cached) for a in self.indexed if a.predicted is not None
        ]
        near = sum(error <= block for error in errors)
        figure = f"{near} of {len(errors)} predictions for {len(self.indexed)} requests, {errors.count(0)} exact"
        want(len(errors) > 0.8 * len(self.indexed), figure)
        want(near >= 0.95 * len(errors), figure, self.indexed)
        want(self.distrusted == 0, "the index was distrusted")
        return figure

    def knows_size(self) -> str:
        """Overfills one engine with short chats, and counts how many of them it holds."""
        engine = self.engines[0]
        count = self.model.short_chats
        chats = [[message("user", (f"short {i}", 1200))] for i in range(count)]
        with self.gateway([engine]) as node:
            told = self.capacity(node)["tokens"]["value"]
            for chat in chats:
                ask(node.base, chat)
            for i in random.Random(1).choices(
                range(count), k=self.model.short_follow_ups
            ):
                chat = chats.pop(i)
                chats.append([*chat, message("assistant"), message("user", ("", 1))])
                if ask(node.base, chats[-1]).cached == 0:
                    time.sleep(0.5)  # the gateway takes no more corrections than that
            believed = self.capacity(node)["tokens"]["value"]
        held = 0
        for chat in reversed(chats):
            answer = ask(engine.url, chat)
            if answer.cached == 0:
                break
            held += answer.prompt
        figure = f"{believed} tokens; the engine tells {told} and holds {held}"
        want(abs(believed - held) <= self.model.size_tolerance * held, figure)
        return figure


def live_sources(node: Node) -> int:
    return sum(source["state"] == "live" for source in node.sources().values())


def check_model(checks: Checks, fleet: EnginePair) -> None:
    def run(what: str, *call: Any) -> None:
        checks.run(f"{fleet.model.name}: {what}", *call, seconds=660)

    failed = checks.failed
    run("the layout is recognized", fleet.start)
    if checks.failed > failed:
        return
    run("0.98 of follow-ups are kept without events", fleet.keeps_follow_ups, False)
    run("and with events", fleet.keeps_follow_ups, True)
    run("events cost at most 3 % more computed tokens", fleet.events_cost_little)
    run("0.95 of predictions are within a block, with no distrust", fleet.predicts)
    if fleet.model.short_chats:
        within = f"{100 * fleet.model.size_tolerance:.0f} %"
        run(f"the size for short chats is right within {within}", fleet.knows_size)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("kvca", "work", "model", "report"):
        parser.add_argument("--" + name, required=True)
    parser.add_argument("--vllm", nargs=argparse.REMAINDER, required=True)
    args = parser.parse_args()
    checks = Checks(args.report)
    for model in MODELS:
        fleet = EnginePair(args, model)
        try:
            check_model(checks, fleet)
        finally:
            for engine in fleet.engines:
                engine.process.end()
    sys.exit(checks.failed > 0)


if __name__ == "__main__":
    main()
