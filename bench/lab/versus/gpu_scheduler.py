"""vLLM 0.36's scheduler, extended for engines with random weights that share a GPU. It schedules as vLLM's does.

* Random weights write no text and never stop. The GPU samples each token, and the scheduler then replaces it
  with the one that timed_executor.py would write, so that the same clients and workloads fit.
* Each step is logged for gpu_steps.py and tenant_meter.py.
* An engine can occupy all of its time slices, so that its load does not change the speed of the others.

vLLM's --additional-config names the "directory" of the logs.
"""

import json
import time
from functools import cache
from importlib import import_module
from pathlib import Path
from threading import Thread
from typing import Any

import gpu_timing
from gpu_models import END_TOKEN
from gpu_steps import HOLD_SHARES_FILE, Step
from mock_clients import spell
from tenant_meter import TENANT_SEED, TENANTS, Progress, meter_step
from timed_workloads import answer_text
from words import read_vocabulary

# Only install.sh's environment has these; the type checker runs without them.
AsyncScheduler: Any = import_module("vllm.v1.core.sched.async_scheduler").AsyncScheduler
tokenizers = import_module("tokenizers")
torch = import_module("torch")

# One idle kernel takes about 0.25 ms. It has a single thread, and runs beside the real ones.
IDLE_KERNEL_CYCLES = 500_000
# So many idle kernels are launched at a time. Up to three such groups are queued, which outlasts a time slice of 2 ms.
IDLE_KERNELS = 4


class GpuScheduler(AsyncScheduler):  # type: ignore[misc]
    """Choose it with --scheduler-cls gpu_scheduler.GpuScheduler."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        config = self.vllm_config
        model = Path(config.model_config.model)
        words = read_vocabulary(model)
        tokenizer = tokenizers.Tokenizer.from_file(str(model / "tokenizer.json"))
        self.answer_of_length = cache(
            lambda tokens: tokenizer.encode(spell(answer_text(tokens), words)).ids
        )
        directory = Path(config.additional_config["directory"])
        name = config.kv_events_config.topic
        self.step_log = (directory / f"{name}.steps").open("w", buffering=1)
        self.meter = (directory / f"{name}.meter").open("w", buffering=1)
        # When each step on the GPU was scheduled, and each request's progress, earlier and new tokens.
        self.scheduled: dict[int, tuple[float, list[tuple[Progress, int, int]]]] = {}
        self.last_step_end = 0.0
        if config.device_config.device_type == "cuda":
            switch = directory / HOLD_SHARES_FILE
            Thread(target=self.hold_share, args=[switch], daemon=True).start()

    def hold_share(self, switch: Path) -> None:
        """Once the file switch exists, run idle kernels all the time.

        The driver gives equal time slices to the processes that have work for the GPU.
        If all of eight engines always have some, each gets an eighth of the GPU.
        Busy engines need the kernels too. Without them, a token took 34 ms beside idle engines and 21 ms beside busy ones.
        """
        while not switch.exists():
            time.sleep(0.1)
        torch.cuda.set_stream(torch.cuda.Stream())
        queued: list[Any] = []
        while True:
            for _ in range(IDLE_KERNELS):
                torch.cuda._sleep(IDLE_KERNEL_CYCLES)
            queued.append(torch.cuda.Event(blocking=True))
            queued[-1].record()
            if len(queued) > 2:
                queued.pop(0).synchronize()

    def add_request(self, request: Any) -> None:
        """Read the tenant and the answer's length from the seed, as tenant_executor.py does."""
        tenant, tokens = divmod(request.sampling_params.seed or 2, TENANT_SEED)
        request.answer = self.answer_of_length(tokens)[: tokens - 1]
        request.progress = Progress(TENANTS[tenant], request.num_prompt_tokens)
        super().add_request(request)

    def _update_request_with_output(
        self, request: Any, new_token_ids: list[int], is_stale: bool = False
    ) -> Any:
        for i in range(len(new_token_ids)):
            position = request.num_output_tokens + i
            has_ended = position >= len(request.answer)
            new_token_ids[i] = END_TOKEN if has_ended else request.answer[position]
        return super()._update_request_with_output(request, new_token_ids, is_stale)

    def schedule(self, *args: Any, **kwargs: Any) -> Any:
        batch = super().schedule(*args, **kwargs)
        work = []
        for name, new in batch.num_scheduled_tokens.items():
            request = self.requests[name]  # its computed tokens include this step's
            work.append((request.progress, request.num_computed_tokens - new, new))
        if work:
            self.scheduled[id(batch)] = time.monotonic(), work
        return batch

    def update_from_output(self, batch: Any, *args: Any, **kwargs: Any) -> Any:
        if id(batch) in self.scheduled:
            self.log_step(*self.scheduled.pop(id(batch)))
        return super().update_from_output(batch, *args, **kwargs)

    def log_step(
        self, scheduled_at: float, work: list[tuple[Progress, int, int]]
    ) -> None:
        """Log a step that has just ended. Its duration is known only if it was queued behind another."""
        now = time.monotonic()
        if scheduled_at < self.last_step_end:
            tokens = [(earlier, new) for _, earlier, new in work]
            step = Step.of(now, now - self.last_step_end, tokens)
            print(json.dumps(step), file=self.step_log)
        self.last_step_end = now
        # Only the meter's counts of tokens are read, and those don't depend on the timing.
        print(json.dumps([now, meter_step(gpu_timing, work)]), file=self.meter)
