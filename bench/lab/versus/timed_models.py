"""Checks the simulator against the runs on timed engines, by KVCA's recording of each workload."""

import json
import re
import subprocess
from pathlib import Path
from statistics import mean
from typing import Any

from gpu_timing import DECODE_SPEED, PREFILL_SPEED
from report import Goal, Promises, named
from timed_results import TimedResults, TimedRun
from timed_workloads import TIMED_WORKLOADS
from workloads import LEAST_REQUEST, LOAD_SECONDS

# The simulator's policy for each real router. It has no model of vllm-router.
POLICIES = {"kvca": "cost", LEAST_REQUEST: "least-request"}
POLICIES |= {name: name for name in ("smg", "llm-d", "llm-d-affinity")}
MODEL_TOLERANCE = 0.15  # of a model's mean answer
# Routers break ties by chance, so a real run is one draw, and is compared with the range of these seeds.
# Three runs of the same agents took 5.9, 6.9 and 7.9 s behind the real smg.
MODEL_SEEDS = range(1, 9)
SPEED_TOLERANCE = 0.25  # of a fitted speed
TRUE_SPEEDS = {"prompt": PREFILL_SPEED, "output": DECODE_SPEED}
SPEED_FLAGS = {"prompt": "--prefill-speed", "output": "--decode-speed"}
FITTED_SPEED = re.compile(r"(\d+) (prompt|output) tokens/s[^(]*\((\w+)\)")

# Tokens a second and where that figure is from, for "prompt" and "output".
Speeds = dict[str, tuple[int, str]]


def recording_path(folder: Path, workload: str, seed: int) -> Path:
    """Return where the recording of a run behind KVCA is kept."""
    return folder.resolve() / f"{workload}-{seed}.jsonl.gz"


def run_json(kvca: Path, *arguments: object) -> list[dict[str, Any]]:
    """Return the objects that a command prints. Raise SubprocessError if it fails."""
    command = [str(word) for word in (kvca, *arguments, "--json")]
    output = subprocess.check_output(command, text=True, timeout=LOAD_SECONDS)
    return [json.loads(line) for line in output.splitlines()]


def check_simulator(results: TimedResults, kvca: Path, folder: Path) -> Promises:
    """Yield the promises of the models and of the plan, for each run behind one node of KVCA."""
    for name, workload in TIMED_WORKLOADS.items():
        if workload.replicas > 1:
            continue
        for seed in results.select(name, "kvca"):
            recording = recording_path(folder, name, seed)
            keys = [(name, router, seed) for router in POLICIES]
            runs = [results.runs[key] for key in keys if key in results.runs]
            if recording.exists():
                speeds = read_speeds(kvca, recording)
                promises = [*check_models(kvca, recording, runs, speeds)]
                promises += check_speeds(speeds)
            else:
                promises = [(False, "its recording is gone: repeat the run of kvca")]
            yield from named(f"{name}, seed {seed}", promises)


def read_speeds(kvca: Path, recording: Path) -> Speeds:
    """Return the speeds that a plan finds in a recording."""
    (plan,) = run_json(kvca, "plan", recording)
    found = FITTED_SPEED.findall(plan["fitted_engine"])
    return {kind: (int(speed), source) for speed, kind, source in found}


def check_models(
    kvca: Path, recording: Path, runs: list[TimedRun], speeds: Speeds
) -> Promises:
    """Compare each router's mean answer in the simulator with its real one.

    A speed that the recording does not show is set, as the simulator's warning asks of its user.
    """
    flags = [f"--policy={POLICIES[run.router]}" for run in runs]
    flags += [
        f"{SPEED_FLAGS[kind]}={TRUE_SPEEDS[kind]:.0f}"
        for kind, (_, source) in speeds.items()
        if source != "fitted"
    ]
    by_seed = [
        run_json(kvca, "simulate", "--trace", recording, "--seed", seed, *flags)
        for seed in MODEL_SEEDS
    ]
    for run, *models in zip(runs, *by_seed, strict=True):
        yield check_model(run, [model["last_token_s"]["mean"] for model in models])


def check_model(run: TimedRun, seconds: list[float]) -> Goal:
    """Compare a real run with the mean answers of its model, one for each seed."""
    real, least, most = run.answer_seconds, min(seconds), max(seconds)
    off = min(max(real, least), most) / real - 1
    text = (
        f"the simulated {POLICIES[run.router]} takes {least:.2f} to {most:.2f} s, and the real one {real:.2f}"
        f" ({off:+.0%}; the seeds' mean {mean(seconds) / real - 1:+.0%})"
    )
    return Goal(abs(off) <= MODEL_TOLERANCE, text)


def check_speeds(speeds: Speeds) -> Promises:
    """Compare the speeds that a plan calls fitted with those of the engines."""
    for kind, true in TRUE_SPEEDS.items():
        speed, source = speeds[kind]
        kept = source != "fitted" or abs(speed / true - 1) <= SPEED_TOLERANCE
        text = f"the plan has {speed} {kind} tokens/s ({source}), and the engines {true:.0f}"
        yield Goal(kept, text)
