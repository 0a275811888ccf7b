"""Sessions whose prompts grow from turn to turn, as those of agents do. They send no session header."""

import random
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from answers import time_answer, vocabulary
from harness.processes import Testbed
from workloads import Workload


def converse(bed: Testbed, port: int, load: Workload, seed: int) -> list[float | None]:
    """Return time_answer of each request. A seed fixes all prompts.

    load.concurrent sessions go on side by side, and the next one starts when one has ended. A
    prompt has made-up text in place of the earlier answers, so that every run does the same work.
    """
    words = partial(random.Random(seed).choices, vocabulary(bed))

    def message(role: str, tokens: int) -> dict[str, str]:
        return {"role": role, "content": " ".join(words(k=tokens))}

    def script() -> list[dict[str, str]]:
        messages = [message("user", load.document)]
        for _ in range(load.turns - 1):
            messages.append(message("assistant", load.answer))
            messages.append(message("user", load.question))
        return messages

    def prompt(messages: list[dict[str, str]]) -> dict[str, object]:
        if load.completions:
            return {"prompt": "\n".join(each["content"] for each in messages)}
        return {"messages": messages}

    def session(messages: list[dict[str, str]]) -> list[float | None]:
        times = []
        for turn in range(load.turns):
            body: dict[str, object] = {
                "model": bed.model,
                **prompt(messages[: 2 * turn + 1]),
                "max_tokens": load.answer,
                "ignore_eos": True,
                "temperature": 0,
            }
            times.append(time_answer(port, body))
            time.sleep(load.pause_ms / 1000)
        return times

    scripts = [script() for _ in range(load.conversations)]
    pool = ThreadPoolExecutor(load.concurrent)
    try:
        return [taken for times in pool.map(session, scripts) for taken in times]
    finally:
        # After Ctrl-C, the clients end when their router does.
        pool.shutdown(wait=False)
