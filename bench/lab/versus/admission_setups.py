"""The engines and the traffic on which admission is measured, and what --max-active auto must achieve on each."""

from collections.abc import Callable
from dataclasses import dataclass, replace

from admission_fleets import (
    RunningEngines,
    TimedVLLM,
    start_embedder,
    start_one_sglang,
    start_shared_context,
)
from tenant_clients import BATCHES, Batch, Chats
from tenant_results import GENEROUS_GOAL_MS
from tool_calls import PARSER_FLAGS

from harness.processes import Testbed

# Single questions of about 200 tokens. Their first tokens say little about an engine's speed.
SHORT_CHATS = Chats(system_tokens=30, most_messages=1)
# Each batch has more workers than its engines have room for.
DOCUMENTS = Batch(32, (4000, 12_000), (50, 150), "prompt")
# The shorter a request, the more a hybrid model's blocks exceed its tokens.
QUESTIONS = Batch(240, (40, 160), (200, 500), "output")
# Both hybrid engines hold about 160 such questions.
LINEAR_FLAGS = "--num-gpu-blocks-override 640 --block-size 544 --mamba-block-size 544 --mamba-cache-mode align"
WINDOW_FLAGS = "--num-gpu-blocks-override 17000"


@dataclass(frozen=True)
class AdmissionSetup:
    """Engines and their traffic. A bound of None is not checked."""

    description: str
    start: Callable[[Testbed], RunningEngines]
    batch: Batch
    # Without chats the gateway has no tenants. A Batch stands for agents, whose answers are streamed.
    chats: Chats | Batch | None = SHORT_CHATS
    warm_seconds: int = 15  # which don't count
    seconds: int = 50  # or until the batch ends
    least_throughput: float | None = 0.8  # of that without a queue
    most_median_seconds: float | None = 1  # to a chat's first token
    most_p90_seconds: float | None = None  # likewise
    token_ms: tuple[int, int] | None = None  # the bounds of the chats' median token
    goal_ms: int = GENEROUS_GOAL_MS  # their time_per_token; 0 for KVCA's default
    lead_seconds: int = 3  # in service, a gateway has seen chats before a batch begins
    # The set-up whose batch gives the full throughput, without a queue and without chats. Empty for this one with its chats.
    baseline: str = ""
    # Set if the chats' answers are mostly a buffered tool call: the same set-up with plain streams.
    plain_twin: str = ""
    checks_status: bool = False  # against the chats' own time per token


ENGINE_SETUPS = {
    "dense": AdmissionSetup(
        "two vLLM with a GPU's timing",
        TimedVLLM(engines=2).start,
        replace(BATCHES["long"], workers=32),
    ),
    "fast": AdmissionSetup(
        "one vLLM that is six times as fast", TimedVLLM(speedup=6).start, DOCUMENTS
    ),
    "ranks": AdmissionSetup(
        "one vLLM with four data-parallel ranks",
        TimedVLLM(ranks=4).start,
        replace(DOCUMENTS, workers=80),
    ),
    "linear": AdmissionSetup(
        "one vLLM with Qwen3.5's layout of linear attention",
        TimedVLLM(layout="linear", flags=LINEAR_FLAGS).start,
        QUESTIONS,
    ),
    "windows": AdmissionSetup(
        "one vLLM with Gemma 3's layout of sliding windows",
        TimedVLLM(layout="windows", flags=WINDOW_FLAGS).start,
        QUESTIONS,
    ),
    "sglang": AdmissionSetup(
        "SGLang with a tiny model on one core",
        start_one_sglang,
        Batch(48, (500, 1500), (20, 60), "prompt"),
        replace(SHORT_CHATS, answers=(20, 60)),
        seconds=40,
        least_throughput=None,
        most_median_seconds=None,
    ),
    "embeddings": AdmissionSetup(
        "vLLM with all-MiniLM-L6-v2 on one core",
        start_embedder,
        Batch(32, (16, 48), (0, 0), "prompt"),
        chats=None,
        warm_seconds=5,
        seconds=20,
        least_throughput=0.9,
        most_median_seconds=None,
    ),
    "llama": AdmissionSetup(
        "llama.cpp with four slots, whose shared context holds two requests",
        start_shared_context,
        Batch(4, (3000, 3000), (100, 100), "prompt", requests=9),
        chats=None,
        warm_seconds=0,
        seconds=180,
        least_throughput=None,
        most_median_seconds=None,
    ),
}

CLASSIFICATION = AdmissionSetup(
    "two vLLM with a GPU's timing",
    TimedVLLM(engines=2).start,
    BATCHES["classification"],
    Chats(),
    least_throughput=0.6,
    most_median_seconds=0.4,
    most_p90_seconds=1.2,
    token_ms=(0, 65),
    goal_ms=0,
    lead_seconds=10,
    baseline="classification",
)
# One engine, so that the batch can't avoid the agents. They are so few that all are often silent at once.
AGENTS = replace(
    CLASSIFICATION,
    description="one vLLM with a GPU's timing, and three agents with plain streams",
    start=TimedVLLM(flags=f"{PARSER_FLAGS} --stream-interval 1").start,
    batch=replace(CLASSIFICATION.batch, workers=16, prompts=(1000, 3000)),
    chats=Batch(3, (200, 600), (150, 300), "output"),
    seconds=60,  # as long as status looks back
    least_throughput=None,
    most_median_seconds=None,
    most_p90_seconds=None,
    baseline="agents",
    checks_status=True,
)
# These judge the chats' later tokens. Neighbours with the same start share their engines.
PACE_SETUPS = {
    "classification": CLASSIFICATION,
    "goal": replace(
        CLASSIFICATION,
        description="two vLLM with a GPU's timing, and time_per_token: 80ms",
        warm_seconds=25,
        least_throughput=None,
        most_median_seconds=None,
        most_p90_seconds=None,
        token_ms=(68, 92),
        goal_ms=80,
    ),
    "reasoning": replace(
        CLASSIFICATION,
        batch=BATCHES["reasoning"],
        warm_seconds=130,  # until the first answers, whose length was guessed, have ended
        seconds=60,
        least_throughput=0.75,
        token_ms=(0, 75),
        baseline="reasoning",
    ),
    "classification-4": replace(
        CLASSIFICATION,
        description="four vLLM with a GPU's timing, and two chats a second",
        start=TimedVLLM(engines=4).start,
        batch=replace(CLASSIFICATION.batch, workers=96),
        chats=Chats(per_second=2),
        least_throughput=0.75,
        baseline="classification-4",
    ),
    "experts": replace(
        CLASSIFICATION,
        description="two vLLM with DeepSeek V3's timing",
        start=TimedVLLM(engines=2, profile="deepseek-v3").start,
        least_throughput=0.7,
        token_ms=(0, 30),
        baseline="experts",
    ),
    "agents": AGENTS,
    "tool-calls": replace(
        AGENTS,
        description="the same, but vLLM's parser holds each agent's tool call until it is whole",
        plain_twin="agents",
    ),
}
SETUPS = ENGINE_SETUPS | PACE_SETUPS
