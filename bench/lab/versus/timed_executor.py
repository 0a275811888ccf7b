"""A vLLM executor whose steps take as long as on GPUs, and compute nothing.

A request's seed is the number of tokens in its answer. No router reads that, as none knows the
length of a real answer. The text follows from the length, so clients know it in advance.
Without a seed, a request with ignore_eos gets text up to its max_tokens, as from a real model.

vLLM's --additional-config may name a "speedup" of all steps, a "layout" of timed_layouts.py, and
a "profile" of profile_timing.py. With CPU offloading, each transfer finishes within its step.
"""

import time
from concurrent.futures import Future
from itertools import chain, repeat
from pathlib import Path
from typing import Any

from mock_clients import spell
from profile_timing import timing_named
from scripted_executor import Answer, ScriptedExecutor
from scripted_transfers import complete_transfers
from timed_layouts import LAYOUTS
from timed_workloads import answer_text
from words import read_vocabulary

# A GPU does not wait for a busy CPU as this process does. Later steps make up for so much delay.
MOST_DELAY_SECONDS = 0.25


class RunningStep(Future[Any]):
    """A step whose output is known, but is held back until a time of time.monotonic."""

    def __init__(self, output: Any, end: float) -> None:
        super().__init__()
        self.end = end
        self.set_result(output)

    def result(self, timeout: float | None = None) -> Any:
        time.sleep(max(0, self.end - time.monotonic()))
        return super().result(timeout)


class TimedExecutor(ScriptedExecutor):
    """As on a GPU, vLLM schedules each step while the one before it runs."""

    def _init_executor(self) -> None:
        super()._init_executor()
        self.words = read_vocabulary(Path(self.model_config.model))
        self.busy_until = 0.0
        self.speedup = self.vllm_config.additional_config.get("speedup", 1)
        profile = self.vllm_config.additional_config.get("profile", "")
        self.timing = timing_named(profile)

    def get_kv_cache_specs(self) -> list[dict[str, Any]]:
        """Return the layers of the only worker."""
        (layers,) = super().get_kv_cache_specs()
        if layout := self.vllm_config.additional_config.get("layout"):
            others = LAYOUTS[layout](*layers.values())
            layers |= {f"{layout}.{i}": layer for i, layer in enumerate(others)}
        return [layers]

    @classmethod
    def supports_async_scheduling(cls) -> bool:
        return True

    def answer_tokens(self, request: Any) -> int:
        """Return the length of a request's answer."""
        asked = request.sampling_params
        return int(asked.seed or (asked.max_tokens + 1 if asked.ignore_eos else 2))

    def write_answer(self, request: Any) -> list[int]:
        """Return the tokens of a request's answer, without the one that ends it."""
        text = answer_text(self.answer_tokens(request))
        return list(self.tokenizer.encode(spell(text, self.words)).ids[: text.tokens])

    def begin_answer(self, request: Any) -> Answer:
        tokens = self.write_answer(request)
        end = repeat(self.model_config.hf_config.eos_token_id)
        return Answer(len(request.prompt_token_ids), chain(tokens, end))

    def take_time(self, batch: Any, computed: dict[str, int]) -> None:
        complete_transfers(batch, self.output)
        work = [(computed[r], new) for r, new in batch.num_scheduled_tokens.items()]
        # No step begins before one of its requests has come.
        delay = 0 if batch.scheduled_new_reqs else MOST_DELAY_SECONDS
        start = max(self.busy_until, time.monotonic() - delay)
        self.busy_until = start + self.timing.step_seconds(work) / self.speedup

    def sample_tokens(self, grammar_output: Any, non_block: bool = False) -> Any:
        step = RunningStep(self.output, self.busy_until)
        return step if non_block else step.result()
