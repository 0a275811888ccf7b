"""A vLLM executor that has no model: each step takes a fixed time, and gives each request the next token of its script.

A mark in the prompt chooses the script, as scripted_answers.py describes. The API server, the scheduler and the engine core are
vLLM's own. SCRIPTED_FLAGS names the directory of the files that end answers, and SCRIPTED_STEP_SECONDS changes the time of a step.
"""

import os
import time
from collections.abc import Iterator
from concurrent.futures import Future
from dataclasses import dataclass
from itertools import chain, repeat
from pathlib import Path
from typing import Any

from scripted_answers import generate_words
from scripted_layers import attention_spec, layer_configs
from tokenizers import Tokenizer  # type: ignore[import-not-found]
from vllm.v1.executor.abstract import Executor  # type: ignore[import-not-found]
from vllm.v1.outputs import ModelRunnerOutput  # type: ignore[import-not-found]

STEP_SECONDS = float(os.environ.get("SCRIPTED_STEP_SECONDS", 0.05))


@dataclass
class Answer:
    """The progress of one request."""

    length: int  # tokens of the prompt and of the answer so far
    tokens: Iterator[int]  # the rest; it never runs out

    def advance(self, computed: int) -> list[int]:
        """Returns the tokens of a step that leaves so many tokens computed: none while a part of the prompt is left."""
        if computed < self.length:
            return []
        self.length += 1
        return [next(self.tokens)]


class ScriptedExecutor(Executor):  # type: ignore[misc]
    """Choose it with --distributed-executor-backend scripted_executor.ScriptedExecutor."""

    def _init_executor(self) -> None:
        self.tokenizer = Tokenizer.from_file(
            f"{self.model_config.model}/tokenizer.json"
        )
        self.flags = Path(os.environ["SCRIPTED_FLAGS"])
        self.answers: dict[str, Answer] = {}

    def begin_answer(self, request: Any) -> Answer:
        prompt = request.prompt_token_ids
        words = generate_words(self.tokenizer.decode(prompt), self.flags)
        tokens = chain.from_iterable(self.tokenizer.encode(w).ids for w in words)
        end = repeat(self.model_config.hf_config.eos_token_id)
        return Answer(len(prompt), chain(tokens, end))

    def take_time(self, batch: Any, computed: dict[str, int]) -> None:
        """Spends the time of a step. computed has each request's tokens before it."""
        time.sleep(STEP_SECONDS if batch.num_scheduled_tokens else 0)

    def execute_model(self, batch: Any, non_block: bool = False) -> Any:
        for request in batch.finished_req_ids:
            self.answers.pop(request, None)
        known = batch.scheduled_cached_reqs
        computed = dict(zip(known.req_ids, known.num_computed_tokens, strict=True))
        for new in batch.scheduled_new_reqs:
            answer = self.answers[new.req_id] = self.begin_answer(new)
            # vLLM 0.36 sends a preempted request as a new one, with the tokens that it has generated.
            while answer.length < len(new.prefill_token_ids or ()):
                answer.advance(answer.length)
            computed[new.req_id] = new.num_computed_tokens
        scheduled = batch.num_scheduled_tokens
        tokens = [
            self.answers[r].advance(computed[r] + n) for r, n in scheduled.items()
        ]
        members: dict[str, Any] = {"sampled_token_ids": tokens}
        if "req_id_to_index" in ModelRunnerOutput.__dataclass_fields__:  # 0.36 lacks it
            members["req_id_to_index"] = {r: i for i, r in enumerate(scheduled)}
        self.output = ModelRunnerOutput(list(scheduled), **members)
        self.take_time(batch, computed)
        return self.sample_tokens(None, non_block)

    def sample_tokens(self, grammar_output: Any, non_block: bool = False) -> Any:
        if not non_block:
            return self.output
        future: Future[Any] = Future()
        future.set_result(self.output)
        return future

    def collective_rpc(self, method: str, *args: Any, **kwargs: Any) -> list[Any]:
        """Answers for one worker whose cache has small layers. Other calls do nothing."""
        match method:
            case "compile_or_warm_up_model":
                return []
            case "determine_available_memory":
                return [1 << 30]
            case "get_supported_tasks":
                return [("generate",)]
            case "get_supported_kv_cache_layouts":
                return [["LBHNC"]]
            case "get_kv_cache_spec":
                return [{"layer": attention_spec(self.cache_config.block_size)}]
            case "get_kv_cache_layer_configs":
                return [layer_configs(self.vllm_config)]
        return [None]

    def check_health(self) -> None:
        """There is no worker that could fail."""
