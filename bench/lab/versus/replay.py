"""replay.py TOOLS KVCA records real llama.cpp servers, and checks what a plan makes of that."""

import json
import signal
import sys
from pathlib import Path

from harness.processes import HOST, MODEL, PORTS, START_SECONDS, Testbed, fetch, testbed
from versus import start_fleet
from workloads import DOCUMENTS, aiperf, play

TRACE = "traffic.jsonl"
TOLERANCE = 0.15  # of the computed tokens
REPLAYED = 20  # lines that aiperf sends


def check(bed: Testbed) -> bool:
    """Print the engines' own count of computed tokens beside the simulator's."""
    engines = start_fleet(bed, DOCUMENTS)
    port, admin = next(PORTS), next(PORTS)
    at = f"--admin={HOST}:{admin}"
    backends = [f"--backend=http://{HOST}:{engine.port}" for engine in engines]
    node = bed.start(bed.kvca, "serve", f"--listen={HOST}:{port}", at, *backends)
    node.wait_until(lambda: MODEL in fetch(port, "/v1/models"))
    recorder = bed.start(bed.kvca, "record", at, "-o", TRACE)
    recorder.wait_until(lambda: "recording" in recorder.log.read_text())
    before = sum(engine.computed() for engine in engines)
    play(bed, port, DOCUMENTS, seed=1)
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
