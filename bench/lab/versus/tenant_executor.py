"""A timed executor that writes each tenant's part of each step to a file, for tenant_meter.py."""

import json
import os
from typing import Any

from scripted_executor import Answer
from tenant_meter import TENANT_SEED, TENANTS, Progress, meter_step
from timed_executor import TimedExecutor
from tool_calls import CALL_SEED, with_call


class TenantExecutor(TimedExecutor):
    """A request's seed also names its tenant, and may ask for a tool call."""

    def _init_executor(self) -> None:
        super()._init_executor()
        self.progress: dict[str, Progress] = {}
        self.meter = (self.flags / f"{os.getpid()}.meter").open("w", buffering=1)

    def answer_tokens(self, request: Any) -> int:
        return super().answer_tokens(request) % TENANT_SEED % CALL_SEED

    def write_answer(self, request: Any) -> list[int]:
        tokens = super().write_answer(request)
        if (request.sampling_params.seed or 0) % TENANT_SEED < CALL_SEED:
            return tokens
        return with_call(tokens, lambda text: self.tokenizer.encode(text).ids)

    def begin_answer(self, request: Any) -> Answer:
        tenant = TENANTS[(request.sampling_params.seed or 0) // TENANT_SEED]
        progress = Progress(tenant, len(request.prompt_token_ids))
        self.progress.setdefault(request.req_id, progress)
        return super().begin_answer(request)

    def take_time(self, batch: Any, computed: dict[str, int]) -> None:
        super().take_time(batch, computed)
        for request in batch.finished_req_ids:
            self.progress.pop(request, None)
        scheduled = batch.num_scheduled_tokens.items()
        step = meter_step(
            self.timing, [(self.progress[r], computed[r], new) for r, new in scheduled]
        )
        print(json.dumps([self.busy_until, step]), file=self.meter)
