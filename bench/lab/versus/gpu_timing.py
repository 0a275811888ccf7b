"""How long a step of Llama-2-70B takes on four H100.

The tables have the means of Splitwise's measurements: data/perf_model.csv of
github.com/Mutinifni/splitwise-sim, in the rows of that model and hardware. They are of a vLLM
of 2023. No batch of over 64 answers was measured.
"""

from bisect import bisect_left
from collections.abc import Iterable

Table = list[tuple[int, float]]

# Milliseconds by the answers of a step, and by the tokens of one new prompt.
DECODE_MS: Table = [(1, 29.4), (4, 30.0), (8, 31.4), (16, 32.8), (32, 36.9), (64, 52.0)]
PREFILL_MS: Table = [
    *((1, 29.4), (128, 48.9), (256, 54.3), (512, 61.0)),
    *((1024, 106.3), (2048, 200.9), (4096, 466.4), (8192, 943.3)),
]
STEP_TOKENS = 8192  # vLLM's budget for a step on an H100
# The attention of a new token to an earlier one. Sixteen prompts of 512 tokens took 882.2 ms, and
# they have this many fewer such pairs than one of 8,192.
PAIR_MS = (943.3 - 882.2) / (8192**2 / 2 - 16 * 512**2 / 2)
# Not measured: an answer reads 320 KiB for each token of its context, at an assumed 70 % of the
# 3.35 TB/s of each GPU.
CONTEXT_TOKEN_MS = 1000 * (320 << 10) / (0.7 * 4 * 3.35e12)


def interpolate(table: Table, count: int) -> float:
    """Return the value between two rows. Beyond the table its last slope goes on."""
    above = bisect_left(table, count, 1, len(table) - 1, key=lambda row: row[0])
    (low, low_ms), (high, high_ms) = table[above - 1], table[above]
    return low_ms + (high_ms - low_ms) * (count - low) / (high - low)


def attention_seconds(earlier: int, new: int) -> float:
    """Return the part of a step that one request's context causes."""
    return earlier * (CONTEXT_TOKEN_MS if new == 1 else new * PAIR_MS) / 1000


def step_seconds(requests: Iterable[tuple[int, int]]) -> float:
    """Return the time of a step, from each request's earlier and new tokens.

    A step reads the weights once, so of its prompts and its answers the slower part counts.
    """
    answers = tokens = 0
    attention = 0.0
    for earlier, new in requests:
        tokens += new
        answers += new == 1
        attention += attention_seconds(earlier, new)
    if tokens == 0:
        return 0
    weights_ms = interpolate(DECODE_MS, max(answers, 1))
    if tokens > answers:
        weights_ms = max(weights_ms, interpolate(PREFILL_MS, tokens))
    return weights_ms / 1000 + attention


# What kvca plan should find, in tokens a second.
PREFILL_SPEED = STEP_TOKENS / step_seconds([(0, STEP_TOKENS)])
DECODE_SPEED = 1 / step_seconds([(0, 1)])
