"""Clients that share a long system prompt and wait for long, unstreamed answers.

The clients are threads of this process. aiperf would take CPU from the engines' two cores.
"""

import json
import random
import re
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.client import HTTPException
from pathlib import Path

from harness.processes import Testbed, fetch
from workloads import LOAD_SECONDS, Workload

# Between the starts of two clients. Where first requests arrive together, chance decides how many
# of them an engine puts into one batch, and so how often it computes the system prompt.
STAGGER_SECONDS = 0.1


def vocabulary(bed: Testbed) -> list[str]:
    """Return the words of the testbed's model."""
    return read_vocabulary(bed.tools / "model")


def read_vocabulary(model: Path) -> list[str]:
    """Return words of one token each, which are about as long as the tokens of prose."""
    tokenizer = json.loads((model / "tokenizer.json").read_text())
    tokens = tokenizer["model"]["vocab"]
    return sorted(token[1:] for token in tokens if re.fullmatch("Ġ[a-z]{2,4}", token))


def time_answer(port: int, body: dict[str, object]) -> float | None:
    """Return the milliseconds until the whole answer, or None if it fails or is too short."""
    path = "/v1/completions" if "prompt" in body else "/v1/chat/completions"
    start = time.monotonic()
    try:
        answer = json.loads(fetch(port, path, body, LOAD_SECONDS))
    except (OSError, HTTPException, ValueError) as error:
        print(f"request an answer: {error}", flush=True)
        return None
    if answer.get("usage", {}).get("completion_tokens") != body["max_tokens"]:
        print(f"want {body['max_tokens']} tokens, got {answer!s:.500}", flush=True)
        return None
    return (time.monotonic() - start) * 1000


def ask(bed: Testbed, port: int, load: Workload, seed: int) -> list[float | None]:
    """Return time_answer of each request. A seed fixes all prompts.

    Each request has the system prompt and a new question. A client sends its next request as
    soon as it has an answer.
    """
    words = partial(random.Random(seed).choices, vocabulary(bed))
    system = {"role": "system", "content": " ".join(words(k=load.system))}

    def request() -> dict[str, object]:
        question = {"role": "user", "content": " ".join(words(k=load.question))}
        return {
            "model": bed.model,
            "messages": [system, question],
            "max_tokens": load.answer,
            "ignore_eos": True,
            "temperature": 0,
        }

    clients = range(load.concurrent)
    scripts = [[request() for _ in range(load.turns)] for _ in clients]

    def client(index: int) -> list[float | None]:
        time.sleep(index * STAGGER_SECONDS)
        return [time_answer(port, body) for body in scripts[index]]

    pool = ThreadPoolExecutor(load.concurrent)
    try:
        return [taken for times in pool.map(client, clients) for taken in times]
    finally:
        # After Ctrl-C, the clients end when their router does.
        pool.shutdown(wait=False)
