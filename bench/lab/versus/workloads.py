"""The workloads, the fleets that they run on, and aiperf, which sends the conversations."""

import json
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from harness.processes import HOST, MODEL, Testbed

LOAD_SECONDS = 600
# Requests a second, far above any workload's. Without a rate aiperf spins on a whole core.
MAX_RATE = 200
SINGLE = ("kvca", "smg", "sglang-router")
ALL = (*SINGLE, "kvca:3", "smg:3", "smg-mesh:3", "round-robin")
LEAST_REQUEST = "kvca-least-request"
SESSION_WAIT = "kvca-session-wait"
KVCA_AUTO = "kvca-auto"
KVCA_AGENTS = "kvca-agents"  # with the flags that the manual gives for too many agents
KVCA_NAMED = "kvca-named"  # whose clients name their sessions
KVCA_QUEUE = "kvca-queue"
FEW_AT_ONCE = "kvca-8-at-once"  # the clients run only FEW_SESSIONS side by side
FEW_SESSIONS = 8
EARLIER = "kvca-earlier"  # another binary, which --earlier adds to every workload


@dataclass(frozen=True)
class Workload:
    """Multi-turn chats. The lengths are tokens."""

    system: int  # shared by all conversations
    concurrent: int
    conversations: int
    document: int = 0  # of each conversation alone
    question: int = 120
    answer: int = 8
    turns: int = 6
    pause_ms: int = 500
    ollama: bool = False
    sglang: bool = False  # with the clients of answers.py instead of aiperf
    overload: bool = False  # with those of sessions.py
    completions: bool = False  # they send each chat as one text to /v1/completions
    llama_flags: str = ""
    pinned: bool = False  # two engines on a core each, instead of four on any core
    routers: tuple[str, ...] = (*SINGLE, "kvca:3")
    seeds: tuple[int, ...] = (1, 2, 3)


def pinned(workload: Workload) -> Workload:
    """Return the same load for each engine on two engines, whose times can be compared."""
    return replace(
        workload,
        concurrent=workload.concurrent // 2,
        conversations=workload.conversations // 2,
        pinned=True,
        routers=tuple(router for router in workload.routers if router in SINGLE),
    )


DOCUMENTS = Workload(
    200, concurrent=24, conversations=40, document=800, question=60, routers=ALL
)
ASSISTANT = Workload(1500, concurrent=16, conversations=32)
FEW_USERS = Workload(2000, concurrent=4, conversations=4, turns=10, pause_ms=1000)
NO_SIMILARITY = replace(
    ASSISTANT, llama_flags="--slot-prompt-similarity 0", routers=("kvca", "smg")
)
LONG_ANSWERS = Workload(
    3000,
    concurrent=8,
    conversations=8,
    question=20,
    answer=150,
    turns=4,
    pause_ms=0,
    sglang=True,
    pinned=True,
    routers=("kvca", LEAST_REQUEST, "smg", "sglang-router"),
    seeds=(1, 2, 3, 4),
)
# Each cache holds six of these sessions.
OVERLOAD = Workload(
    0,
    concurrent=32,
    conversations=32,
    document=2000,
    question=50,
    turns=10,
    pause_ms=50,
    sglang=True,
    overload=True,
    pinned=True,
    routers=(FEW_AT_ONCE, SESSION_WAIT, f"{SESSION_WAIT}:3", *SINGLE),
    seeds=(1,),
)
# Sessions without messages or names are known only by their prompts.
MANY_SESSIONS = replace(
    OVERLOAD, concurrent=96, conversations=96, turns=6, routers=(SESSION_WAIT,)
)
MANY_CHATS = "many-chats-sglang"
WORKLOADS = {
    "documents": DOCUMENTS,
    "assistant": ASSISTANT,
    "few-users": FEW_USERS,
    # sglang-router does not become ready before Ollama.
    "few-users-ollama": replace(FEW_USERS, ollama=True, routers=("kvca", "smg")),
    "assistant-no-similarity": NO_SIMILARITY,
    "documents-no-cache-ram": replace(
        DOCUMENTS, llama_flags="--cache-ram 0", routers=("kvca",)
    ),
    "assistant-pinned": pinned(ASSISTANT),
    "assistant-no-similarity-pinned": pinned(NO_SIMILARITY),
    "long-answers-sglang": LONG_ANSWERS,
    "overload-sglang": OVERLOAD,
    MANY_CHATS: MANY_SESSIONS,
    "many-completions-sglang": replace(MANY_SESSIONS, completions=True),
}


def play(bed: Testbed, port: int, load: Workload, seed: int) -> list[dict[str, Any]]:
    """Run aiperf, and return its record of each request. A seed fixes all prompts."""
    options = f"""
        --random-seed {seed} --extra-inputs temperature:0
        --shared-system-prompt-length {load.system}
        --isl {load.question} --isl-stddev {load.question // 4} --osl {load.answer}
        --concurrency {load.concurrent} --concurrency-ramp-duration 2
        --request-rate {MAX_RATE} --arrival-pattern constant
        --conversation-num {load.conversations} --num-dataset-entries {load.conversations}
        --conversation-turn-mean {load.turns} --conversation-turn-stddev 1
        --conversation-turn-delay-mean {load.pause_ms}
        --conversation-turn-delay-stddev {load.pause_ms // 2}"""
    if load.document:
        options += f" --user-context-prompt-length {load.document}"
    return aiperf(bed, port, options)


def cached_tokenizer(bed: Testbed) -> str:
    """Give the tokenizer a name in the hub's cache: for traces, aiperf takes no path."""
    cache, revision = (
        bed.scratch / ".cache/huggingface/hub/models--local--tiny",
        "0" * 40,
    )
    if not cache.exists():
        (cache / "refs").mkdir(parents=True)
        (cache / "refs/main").write_text(revision)
        (cache / "snapshots").mkdir()
        (cache / "snapshots" / revision).symlink_to(bed.tools / "model")
    return "local/tiny"


def aiperf(bed: Testbed, port: int, options: str) -> list[dict[str, Any]]:
    """Send streamed chats as the options say, and return aiperf's record of each."""
    options += f"""
        --url http://{HOST}:{port} --model {MODEL} --endpoint-type chat --streaming
        --use-legacy-max-tokens --use-server-token-count --artifact-dir aiperf
        --workers-max 1 --record-processors 1 --ui none --prompt-corpus sonnet
        --no-gpu-telemetry --no-server-metrics"""
    bed.start(
        bed.tools / "tools/bin/python",
        Path(__file__).with_name("start_aiperf.py"),
        "profile",
        f"--tokenizer={cached_tokenizer(bed)}",
        *options.split(),
        HF_HUB_OFFLINE="1",
        # KVCA would read aiperf's session header, which ordinary clients don't send.
        AIPERF_HTTP_X_SESSION_AFFINITY_FROM_CORRELATION_ID="false",
    ).finish(LOAD_SECONDS)
    lines = (bed.scratch / "aiperf/profile_export.jsonl").read_text().splitlines()
    return [json.loads(line) for line in lines]
