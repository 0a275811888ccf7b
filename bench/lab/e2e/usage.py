"""Compares the tokens in KVCA's access log and metrics with a real engine's own counters.

The engine is vLLM or SGLang, and must get no other requests meanwhile. The vendors' SDKs keep their defaults.
"""

import argparse
import json
import sys
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import anthropic  # type: ignore[import-not-found]
import openai  # type: ignore[import-not-found]
from harness.checks import Checks, fetch, metric, until, want
from harness.nodes import Node

TEXT = "Name three harbours, and say what each ships. " * 8
MESSAGES = [{"role": "user", "content": TEXT}]
OUTPUT_TOKENS = 12

Tokens = tuple[int, ...]  # of prompts and of outputs
Call = Callable[..., Any]  # returns an object of an SDK


@dataclass
class Counters:
    """The three places that count tokens."""

    engine: str
    kind: str  # the prefix of the engine's metrics
    node: Node
    log: Path

    def read(self) -> list[Tokens]:
        """Return the totals of the engine, of KVCA's metrics and of its access log."""
        lines = [json.loads(line) for line in self.log.read_text().split("\n")[:-1]]
        return [
            tuple(
                int(metric(self.engine, f"{self.kind}:{part}_tokens_total"))
                for part in ("prompt", "generation")
            ),
            tuple(
                int(self.node.admin.metric(f"kvca_tenant_{part}_tokens_total"))
                for part in ("prompt", "output")
            ),
            tuple(
                sum(line.get(f"{part}_tokens", 0) for line in lines)
                for part in ("prompt", "output")
            ),
        ]

    def since(self, before: list[Tokens]) -> list[Tokens]:
        """Return what each has counted since an earlier reading."""
        return [
            (now[0] - then[0], now[1] - then[1])
            for now, then in zip(self.read(), before, strict=True)
        ]


def check_call(counters: Counters, call: Call, stream: bool) -> str:
    """Make one call, and raise AssertionError unless all three count the same."""
    before = counters.read()
    answer = call(stream=stream)
    for event in answer if stream else ():
        if hasattr(event, "choices"):
            want(
                event.choices and event.usage is None,
                "the client has not asked for",
                event,
            )
    until(
        lambda: all(output for _, output in counters.since(before)),
        15,
        "not all have counted",
        pause=0.2,
    )
    engine, metrics, log = counters.since(before)
    want(
        engine == metrics == log,
        f"the engine has {engine}, the metrics {metrics}, the log {log}",
    )
    return f"{engine[0]} prompt and {engine[1]} output tokens in all three"


def generate_batch(base: str, stream: bool) -> list[bytes]:
    """Send three prompts to SGLang's own API, and return the lines of the answer."""
    body = {
        "text": [TEXT, TEXT * 2, "Hello"],
        "sampling_params": {"max_new_tokens": OUTPUT_TOKENS},
        "stream": stream,
    }
    request = urllib.request.Request(
        base + "/generate",
        json.dumps(body).encode(),
        {"Content-Type": "application/json"},
    )
    with urllib.request.urlopen(request, timeout=120) as answer:
        return list(answer)


def calls_of(base: str, model: str, kind: str) -> dict[str, Call]:
    """Return the calls that an engine of this kind serves, by name. Each takes the argument stream."""
    client = openai.OpenAI(base_url=base + "/v1", api_key="none")
    messages = anthropic.Anthropic(base_url=base, api_key="none").messages
    common = {"model": model, "max_tokens": OUTPUT_TOKENS}
    calls: dict[str, Call] = {
        "a chat": partial(client.chat.completions.create, messages=MESSAGES, **common),
        "a completion": partial(client.completions.create, prompt=TEXT, **common),
        "two prompts": partial(
            client.completions.create, prompt=[TEXT, "Hello"], **common
        ),
        "a response": partial(
            client.responses.create,
            model=model,
            input=TEXT,
            max_output_tokens=OUTPUT_TOKENS,
        ),
        "a message": partial(messages.create, messages=MESSAGES, **common),
    }
    if kind == "sglang":
        calls["a batch at /generate"] = partial(generate_batch, base)
    return calls


def main() -> int:
    """Run all checks, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("kvca", "work", "report", "engine"):
        parser.add_argument("--" + name, required=True)
    args = parser.parse_args()
    card = json.loads(fetch(args.engine + "/v1/models"))["data"][0]
    checks, log = Checks(args.report), Path(args.work, "usage-access.log")
    node = Node(args.work, "gateway-usage", args.kvca).run(
        "--backend", args.engine, "--access-log", str(log)
    )
    try:
        node.ready()
        counters = Counters(args.engine, card["owned_by"], node, log)
        for name, call in calls_of(node.base, card["id"], counters.kind).items():
            checks.run(
                f"tokens of {name}", check_call, counters, call, False, seconds=120
            )
            checks.run(
                f"tokens of {name}, streamed",
                check_call,
                counters,
                call,
                True,
                seconds=120,
            )
    finally:
        node.end()
    return min(checks.failed, 1)


if __name__ == "__main__":
    sys.exit(main())
