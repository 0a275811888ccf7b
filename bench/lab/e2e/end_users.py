"""Part N: real LiteLLM before three nodes, while one of its users floods the fleet.

It runs without the settings of docs/clients.md that name LiteLLM's users, and with them.
"""

import argparse
import json
import random
import re
import statistics
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.checks import Checks, until, want
from harness.processes import Process, ports
from three_nodes import answers, cluster, new_parser, simulated_engine

PAGE = Path(__file__).parents[3] / "docs" / "clients.md"
KEY = "sk-of-this-check-0123456789abcdef"
FLOOD_REQUESTS = 150  # open at a time
FLOOD_BYTES, CHAT_BYTES = 24_000, 24_000
WARM_UP_SECONDS = 25
PEOPLE = 20  # one each second
MODELS = """model_list:
  - model_name: sim
    litellm_params: {model: hosted_vllm/sim, api_base: "%s/v1", api_key: none}
"""


def settings_of_manual(word: str) -> str:
    """Returns the page's first block of YAML with that word."""
    blocks: list[str] = re.findall(r"```yaml\n(.*?)```", PAGE.read_text(), re.DOTALL)
    return next(text for text in blocks if word in text)


@contextmanager
def litellm(args: argparse.Namespace, config: str) -> Iterator[str]:
    """Runs LiteLLM's proxy, and yields its URL."""
    (port,) = ports(1)
    url, file = f"http://127.0.0.1:{port}", Path(args.work, f"litellm-{port}.yaml")
    file.write_text(config)
    proxy = Process(args.work, file.stem).start(
        [args.litellm, f"--config={file}", "--host=127.0.0.1", f"--port={port}"],
        LITELLM_MASTER_KEY=KEY,
        LITELLM_LOCAL_MODEL_COST_MAP="True",
    )
    try:
        until(lambda: answers(url + "/health/liveliness"), 180, "no LiteLLM", 0.5)
        yield url
    finally:
        proxy.end()


def first_token(url: str, user: str, prompt_bytes: int) -> float | None:
    """Returns the seconds to the first event of a whole answer, and None for any other."""
    messages = [{"role": "user", "content": random.randbytes(prompt_bytes // 2).hex()}]
    body = {
        "model": "sim",
        "user": user,
        "stream": True,
        "max_tokens": 10,
        "messages": messages,
    }
    headers = {"Authorization": "Bearer " + KEY, "Content-Type": "application/json"}
    request = urllib.request.Request(
        url + "/v1/chat/completions", json.dumps(body).encode(), headers
    )
    began = time.monotonic()
    try:
        with urllib.request.urlopen(request, timeout=120) as answer:
            answer.readline()
            seconds = time.monotonic() - began
            return seconds if b'"finish_reason":"' in answer.read() else None
    except OSError:
        return None


def flood(url: str, over: threading.Event) -> int:
    """Sends one request after another, and returns how many were answered."""
    answered = 0
    while not over.wait(random.random()):
        answered += first_token(url, "script", FLOOD_BYTES) is not None
    return answered


@dataclass
class Result:
    """What the people beside the flood got."""

    median_seconds: float
    refused: int
    flood_per_second: float

    def __str__(self) -> str:
        return f"median first token {self.median_seconds:.1f} s, {self.refused} of {PEOPLE} refused, the flood {self.flood_per_second:.1f} answers/s"


def measure(args: argparse.Namespace, settings: str) -> Result:
    over = threading.Event()
    with (
        simulated_engine(args) as engine,
        cluster(
            args, f"--backend=http://127.0.0.1:{engine}", "--max-active=auto"
        ) as balancer,
        litellm(args, MODELS % balancer.url + settings) as url,
        ThreadPoolExecutor(FLOOD_REQUESTS + PEOPLE) as pool,
    ):
        began = time.monotonic()
        try:
            floods = [pool.submit(flood, url, over) for _ in range(FLOOD_REQUESTS)]
            time.sleep(WARM_UP_SECONDS)
            chats = []
            for i in range(PEOPLE):
                chats.append(pool.submit(first_token, url, f"person-{i}", CHAT_BYTES))
                time.sleep(1)
            waits = [wait for chat in chats if (wait := chat.result()) is not None]
        finally:
            over.set()
        rate = sum(f.result() for f in floods) / (time.monotonic() - began)
    return Result(statistics.median(waits), PEOPLE - len(waits), rate)


def check_turns(args: argparse.Namespace) -> str:
    settings = settings_of_manual("add_user_information")
    unnamed, named = measure(args, ""), measure(args, settings)
    figure = f"named: {named}; unnamed: {unnamed}"
    want(
        named.refused == 0 and named.median_seconds <= unnamed.median_seconds / 5,
        figure,
    )
    return figure


def main() -> None:
    args = new_parser("litellm").parse_args()
    checks = Checks(args.report)
    checks.run(
        f"{PEOPLE} users beside one with {FLOOD_REQUESTS} open requests",
        check_turns,
        args,
        seconds=800,
    )
    sys.exit(checks.failed > 0)


if __name__ == "__main__":
    main()
