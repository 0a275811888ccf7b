"""Records what the real scheduler and cache of vLLM 0.36 hit, for TestCacheHitsAsRecordedOfVLLM in bench/sim/engine.

Run it with vLLM's Python. It plays the conversations of fidelity_traffic.py on vLLM's engine core in this process, one request at a
time, and writes one file for each kind of attention and seed, with and without a CPU tier. No model runs, and no bytes are copied.
"""

import argparse
import json
import mmap
import os
import tempfile
from dataclasses import astuple, dataclass, replace
from itertools import repeat
from pathlib import Path
from typing import Any

import scripted_launcher  # isort: skip  # it sets what vLLM reads on import

import vllm  # type: ignore[import-not-found]
from fidelity_traffic import Request, generate
from layouts import MODELS, Model
from scripted_executor import Answer, ScriptedExecutor
from scripted_layers import attention_spec
from scripted_transfers import complete_transfers
from vllm.v1 import request as requests  # type: ignore[import-not-found]
from vllm.v1.engine.core import EngineCore  # type: ignore[import-not-found]

MAX_MODEL_LEN = 32_768
# An engine needs fewer steps than this for any request of the traffic.
MAX_STEPS = 10_000
# The tier's blocks, as a multiple of the GPU's.
CPU_TIER = 1.5
# What a recording keeps of the labels of vllm:cache_config_info and vllm:kv_offload_config_info.
LABELS = """block_size num_gpu_blocks kv_cache_size_tokens kv_cache_max_concurrency mamba_block_size sliding_window
cpu_num_chunks cpu_kv_cache_size_tokens""".split()


@dataclass(frozen=True)
class Cache:
    """The GPU's blocks hold about half of the open chats."""

    attention: str  # as kvca's --attention names it
    model: Model
    block_tokens: int
    blocks: int


CACHES = [
    Cache("full", replace(MODELS[0], layers=["full_attention"]), 16, 3000),
    Cache("linear", MODELS[0], 512, 150),
    Cache("window", MODELS[1], 16, 11_000),
]


class InstantExecutor(ScriptedExecutor):
    """Repeats the token that a request's extra_args name, and completes each transfer of the CPU tier within its step."""

    def begin_answer(self, request: Any) -> Answer:
        token = request.sampling_params.extra_args["token"]
        return Answer(len(request.prompt_token_ids), repeat(token))

    def take_time(self, batch: Any, computed: dict[str, int]) -> None:
        complete_transfers(batch, self.output)


def start(cache: Cache, folder: Path, tier_blocks: int) -> Any:
    """Returns an engine core with the defaults of a server on a GPU: 8,192 tokens a step, and two steps under way."""
    tier = None
    if tier_blocks:
        block_bytes = attention_spec(cache.block_tokens).page_size_bytes
        tier_bytes = tier_blocks * max(block_bytes, mmap.PAGESIZE)  # vLLM pads a block
        tier = vllm.config.KVTransferConfig(
            kv_connector="OffloadingConnector",
            kv_role="kv_both",
            kv_connector_extra_config={"cpu_bytes_to_use": tier_bytes},
        )
    config = vllm.EngineArgs(
        model=str(folder),
        distributed_executor_backend=InstantExecutor,
        block_size=cache.block_tokens,
        num_gpu_blocks_override=cache.blocks,
        max_model_len=MAX_MODEL_LEN,
        max_num_batched_tokens=8192,
        enable_prefix_caching=True,
        enforce_eager=True,
        kv_transfer_config=tier,
    ).create_engine_config()
    config.scheduler_config.async_scheduling = True  # vLLM turns it off on a CPU
    return EngineCore(config, InstantExecutor, False)


def serve(core: Any, name: str, prompt: list[int], answer: list[int]) -> int:
    """Runs one request to its end, and returns its cached tokens."""
    sampling = vllm.SamplingParams(
        max_tokens=len(answer), ignore_eos=True, extra_args={"token": answer[0]}
    )
    core.add_request(
        requests.Request(
            name, prompt, sampling, None, block_hasher=core.request_block_hasher
        )
    )
    told = []
    for _ in range(MAX_STEPS):
        if not core.scheduler.has_requests() and not core.batch_queue:
            break
        by_client, executed = core.step_fn()
        core.post_step(executed)
        told += [o for batch in (by_client or {}).values() for o in batch.outputs]
    if [token for o in told for token in o.new_token_ids] != answer:
        raise RuntimeError(f"request {name} did not get its {len(answer)} tokens")
    return int(told[0].prefill_stats.num_cached_tokens)


def play(core: Any, traffic: list[Request]) -> None:
    """Sets the cached tokens of all requests. What a request adds to its prompt is one token repeated, and its answer another."""
    texts: list[list[int]] = []
    for i, r in enumerate(traffic):
        kept = texts[r.after][: r.kept] if r.kept else []
        prompt = kept + [2 * i] * (r.prompt - r.kept)
        answer = [2 * i + 1] * r.answer
        r.cached = serve(core, str(i), prompt, answer)
        texts.append(prompt + answer)


def record(cache: Cache, folder: Path, tier: float, traffic: list[Request]) -> str:
    """Returns a recording as JSON."""
    core = start(cache, folder, int(tier * cache.blocks))
    try:
        play(core, traffic)
        labels = core.vllm_config.cache_config.metrics_info()
        if tier:
            manager = core.scheduler.connector.connector_scheduler.manager
            labels |= {k: str(v) for k, v in manager.config_info()[0].items()}
    finally:
        core.shutdown()
    recording = {
        "attention": cache.attention,
        "max_model_len": MAX_MODEL_LEN,
        "labels": {k: v for k, v in labels.items() if k in LABELS},
        "requests": [astuple(r) for r in traffic],
    }
    return json.dumps(recording, separators=(",", ":")) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", type=Path, required=True, help="a tiny model")
    parser.add_argument("--out", type=Path, required=True, help="a folder")
    parser.add_argument("--seeds", type=int, nargs="+", default=[101])
    parser.add_argument("--requests", type=int, default=200)
    args = parser.parse_args()
    scripted_launcher.fork_engine_cores()
    with tempfile.TemporaryDirectory() as work:
        os.environ["SCRIPTED_FLAGS"] = work
        for cache in CACHES:
            folder = Path(work, cache.attention)
            cache.model.write(args.model, folder)
            for seed in args.seeds:
                for tier, suffix in ((0, ""), (CPU_TIER, "-tier")):
                    text = record(cache, folder, tier, generate(seed, args.requests))
                    Path(args.out, f"{cache.attention}{suffix}-{seed}.json").write_text(
                        text
                    )


if __name__ == "__main__":
    main()
