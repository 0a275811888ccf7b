"""replay.py TOOLS KVCA records real llama.cpp servers, and checks what a plan makes of that."""

import json
import os
import signal
import sys
from pathlib import Path
from typing import Any

from engines import start_llama
from workloads import LOAD_SECONDS

from harness.processes import HOST, MODEL, PORTS, START_SECONDS, Testbed, fetch, testbed

TRACE = "traffic.jsonl"
TOLERANCE = 0.15  # of the computed tokens
REPLAYED = 20  # lines that aiperf sends
# aiperf's options for chats about one document each, with lengths in tokens. The request rate is
# far above the real one: without a rate, aiperf spins on a whole core.
CHATS = """--random-seed 1 --extra-inputs temperature:0
    --shared-system-prompt-length 200 --user-context-prompt-length 800
    --isl 60 --isl-stddev 15 --osl 8
    --concurrency 24 --concurrency-ramp-duration 2
    --request-rate 200 --arrival-pattern constant
    --conversation-num 40 --num-dataset-entries 40
    --conversation-turn-mean 6 --conversation-turn-stddev 1
    --conversation-turn-delay-mean 500 --conversation-turn-delay-stddev 250"""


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


def check(bed: Testbed) -> bool:
    """Print the engines' own count of computed tokens beside the simulator's."""
    cores = ",".join(map(str, sorted(os.sched_getaffinity(0))))
    engines = [start_llama(bed, cores, "") for _ in range(4)]
    port, admin = next(PORTS), next(PORTS)
    at = f"--admin={HOST}:{admin}"
    backends = [f"--backend=http://{HOST}:{engine.port}" for engine in engines]
    node = bed.start(bed.kvca, "serve", f"--listen={HOST}:{port}", at, *backends)
    node.wait_until(lambda: MODEL in fetch(port, "/v1/models"))
    recorder = bed.start(bed.kvca, "record", at, "-o", TRACE)
    recorder.wait_until(lambda: "recording" in recorder.log.read_text())
    before = sum(engine.computed() for engine in engines)
    aiperf(bed, port, CHATS)
    computed = sum(engine.computed() for engine in engines) - before
    recorder.child.send_signal(signal.SIGINT)
    recorder.finish(START_SECONDS)

    def kvca(*command: str) -> str:
        process = bed.start(bed.kvca, *command)
        process.finish(START_SECONDS)
        return process.log.read_text()

    print(kvca("plan", TRACE))
    lines = (bed.scratch / TRACE).read_text().splitlines()
    tokens = sum(json.loads(line)["input_length"] for line in lines)
    result = json.loads(kvca("simulate", "--trace", TRACE, "--json"))
    predicted = round(tokens * (1 - result["hit_rate"]))
    print(f"engines computed {computed} tokens, the simulator {predicted}")
    options = f"""--input-file {TRACE} --custom-dataset-type mooncake_trace
        --no-fixed-schedule --concurrency 4 --request-count {REPLAYED}"""
    answered = sum(not record.get("error") for record in aiperf(bed, port, options))
    print(f"aiperf read the trace: {answered} of {REPLAYED} requests answered")
    return bool(abs(predicted / computed - 1) <= TOLERANCE and answered == REPLAYED)


if __name__ == "__main__":
    tools, program = map(Path, sys.argv[1:])
    with testbed(tools, program) as bed:
        sys.exit(not check(bed))
