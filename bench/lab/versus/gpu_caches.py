"""Compares what KVCA expects of an engine's cache with what the engine has.

Chats of two turns overfill the cache of one engine, behind a gateway without flags. KVCA is then asked how
much of each chat's third turn is cached. Last, those turns are sent, and the engine reports their cached tokens.
"""

import json
import re
import time
from typing import Any

from gpu_fleet import GpuFleet, send_chat
from harness.processes import HOST, PORTS, fetch, testbed
from mock_clients import spell
from mock_workloads import Text
from routers import SETTLE_SECONDS, start_kvca
from timed_fleet import MODEL, TimedEngine
from timed_workloads import answer_text

CHATS = 32
FIRST_TOKENS, QUESTION_TOKENS, ANSWER_TOKENS = 7000, 400, 16
LOGGED_SIZE = re.compile(r"KV cache size: ([\d,]+) tokens")

Messages = list[dict[str, str]]


def expected_share(admin: int, messages: Messages) -> float:
    """Return the part of a prompt that KVCA believes to be cached."""
    body = {"model": MODEL, "messages": messages}
    decision = json.loads(fetch(admin, "/explain", body))
    return float(decision["matched_blocks"] / decision["chain_blocks"])


def read_capacity(admin: int) -> dict[str, Any]:
    """Return what KVCA knows of its only backend's cache."""
    (backend,) = json.loads(fetch(admin, "/backends"))["backends"]
    return dict(backend["capacity"])


def send_turn(port: int, chat: Messages, words: list[str]) -> tuple[int, int]:
    """Send a chat, and extend it for its next turn. Return its prompt tokens and cached tokens."""
    call = send_chat(port, chat, ANSWER_TOKENS)
    question = Text(f"{len(chat)} {chat[0]['content'][:100]}", QUESTION_TOKENS)
    for role, text in (("assistant", answer_text(ANSWER_TOKENS)), ("user", question)):
        chat.append({"role": role, "content": spell(text, words)})
    return call.prompt_tokens, call.cached_tokens


def check_cache(fleet: GpuFleet, engine: TimedEngine) -> dict[str, Any]:
    """Return the cache's sizes, and each turn's prompt, expected and cached tokens. Raise if a program or a request fails."""
    fleet.wait_until_ready(engine)
    words = fleet.words
    chats = [
        [{"role": "user", "content": spell(Text(f"chat {i}", FIRST_TOKENS), words)}]
        for i in range(CHATS)
    ]
    with testbed(fleet.bed.tools, fleet.bed.kvca, MODEL) as bed:
        port = next(PORTS)
        backend = f"--backend=http://{HOST}:{engine.port}"
        (admin,) = start_kvca(bed, "kvca", [backend], [port])
        time.sleep(SETTLE_SECONDS)

        def compare(chat: Messages, share: float) -> dict[str, int]:
            prompt, cached = send_turn(port, chat, words)
            expected = round(share * prompt)
            return {"prompt": prompt, "expected": expected, "cached": cached}

        follow_ups = []
        for chat in chats:
            send_turn(port, chat, words)
            follow_ups.append(compare(chat, expected_share(admin, chat)))
        time.sleep(SETTLE_SECONDS)
        capacity = read_capacity(admin)
        # The newest chat returns first, so that a miss evicts no chat that has yet to return.
        shares = [(chat, expected_share(admin, chat)) for chat in reversed(chats)]
        returns = [compare(chat, share) for chat, share in shares]
        time.sleep(SETTLE_SECONDS)
        learned = read_capacity(admin)
        findings = json.loads(fetch(admin, "/cluster/status")).get("findings") or []
    logged = LOGGED_SIZE.search(fleet.processes[engine].log.read_text(errors="replace"))
    return {
        "logged_tokens": int(logged[1].replace(",", "")) if logged else 0,
        "capacity": capacity,
        "learned_capacity": learned,
        "follow_ups": follow_ups,
        "returns": returns,
        "findings": sorted(finding["kind"] for finding in findings),
    }
