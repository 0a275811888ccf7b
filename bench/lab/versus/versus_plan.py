"""Checks kvca plan on real vLLM with a GPU's timing and Qwen3.5's layout of linear attention.

It records chats on two engines, and asks for a plan with targets that those two miss. Then it
plays the same chats on the fleet that the plan names, and on one engine fewer. It fails unless the
plan's match is good, its fleet meets the targets, and no request fails.
"""

import argparse
import json
import signal
import sys
import time
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import quantiles
from typing import Any

from admission_setups import LINEAR_FLAGS
from machine_load import describe_machine
from mock_clients import wait_for_figures, write_script
from routers import SETTLE_SECONDS
from timed_clients import TimedClients
from timed_fleet import MODEL, TimedFleet, require_own_network, start_timed_fleet
from timed_models import run_json
from timed_workloads import chats
from versus_vllm import start_recorder, watch_run
from words import read_vocabulary

from harness.processes import PORTS, START_SECONDS, executable, testbed

RECORDED_ENGINES = 2
MOST_ENGINES = 4  # that are started; a plan for more fails the check
# The chats are made for four engines, so they begin at half their rate.
STRETCH = 2
# The targets for the 90th percentiles. That for the TPOT is a share of the recorded one, so that two engines miss it.
TTFT_SECONDS = 1
TPOT_SHARE = 0.9
LEAST_RATE = 0.95  # the share of the recorded requests a second that a fleet must serve
WARM_UP_SHARE = 0.1  # of the requests, which a plan does not count either


@dataclass(frozen=True)
class Run:
    """What KVCA has recorded of one fleet, and how the machine fared. Times are in seconds."""

    recording: Path
    engines: int
    rate: float
    ttft: float
    tpot: float
    figures: dict[str, Any]  # of the clients

    def meets_targets(self, recorded: "Run") -> bool:
        """Report whether the fleet is enough for the recorded traffic."""
        in_time = self.ttft <= TTFT_SECONDS and self.tpot <= TPOT_SHARE * recorded.tpot
        return in_time and self.rate >= LEAST_RATE * recorded.rate

    def __str__(self) -> str:
        return (
            f"{self.engines} engines: {self.rate:.2f} requests/s, TTFT p90 {1000 * self.ttft:.0f} ms,"
            f" TPOT p90 {1000 * self.tpot:.1f} ms, {self.figures['cached_percent']} % cached;"
            f" the machine was {self.figures['busy_percent']} % busy,"
            f" and an engine's health check took {self.figures['engine_lag_ms']} ms"
        )


def read_run(recording: Path, engines: int, figures: dict[str, Any]) -> Run:
    """Sum up a recording."""
    lines = [json.loads(line) for line in recording.read_text().splitlines()]
    lines = lines[int(WARM_UP_SHARE * len(lines)) :]
    ttfts = [line["ttft_ms"] / 1000 for line in lines]
    tpots = [
        (line["duration_ms"] - line["ttft_ms"]) / 1000 / (line["output_length"] - 1)
        for line in lines
    ]
    rate = figures["requests"] / figures["seconds"]
    ttft, tpot = (quantiles(times, n=10)[-1] for times in (ttfts, tpots))
    return Run(recording, engines, rate, ttft, tpot, figures)


def play(args: argparse.Namespace, fleet: TimedFleet, engines: int) -> Run:
    """Record the chats on some of the engines. Raise RuntimeError if a program or a request fails."""
    fleet = TimedFleet(fleet.launcher, fleet.engines[:engines])
    words = read_vocabulary(args.tools / "vllm/model")
    scripts = [
        write_script(replace(chat, start_seconds=STRETCH * chat.start_seconds), words)
        for chat in chats(args.seed)
    ]
    recording = args.recordings.resolve() / f"chats-on-{engines}.jsonl"
    fleet.empty_caches()
    with testbed(args.tools, args.kvca, MODEL) as bed:
        ports = [next(PORTS)]
        admin = fleet.start_router(bed, "kvca", ports)
        assert admin
        recorder = start_recorder(bed, admin, recording)
        time.sleep(SETTLE_SECONDS)
        clients = TimedClients("kvca", ports, MODEL, scripts, 0, False).start(bed)
        figures = watch_run(fleet, admin, clients) | wait_for_figures(clients)
        recorder.child.send_signal(signal.SIGINT)
        recorder.finish(START_SECONDS)
    if figures["failed"]:
        raise RuntimeError(f"{figures['failed']} requests failed on {engines} engines")
    return read_run(recording, engines, figures)


def check_plan(args: argparse.Namespace, fleet: TimedFleet) -> dict[str, bool]:
    """Return each check's text, and whether it holds. Print what is not judged."""
    recorded = play(args, fleet, RECORDED_ENGINES)
    print(f"recorded on {recorded}", flush=True)
    tpot_ms = 1000 * TPOT_SHARE * recorded.tpot
    targets = [f"--ttft-p90={TTFT_SECONDS}s", f"--tpot-p90={tpot_ms:.1f}ms"]
    (plan,) = run_json(args.kvca, "plan", recorded.recording, *targets)
    needed = plan["setups"][0]["engines_needed"]
    print(f"kvca plan {' '.join(targets)}: {plan['fitted_engine']}", flush=True)
    checks = {
        f"the match is {plan['match']}": plan["match"] == "good",
        f"the plan names {needed} engines": 1 <= needed <= MOST_ENGINES,
    }
    if not all(checks.values()):
        print(*plan["notes"], sep="\n")
        return checks

    def on(engines: int) -> Run:
        return recorded if engines == recorded.engines else play(args, fleet, engines)

    planned = on(needed)
    checks[f"the targets are met on {planned}"] = planned.meets_targets(recorded)
    if needed > 1:
        fewer = on(needed - 1)
        print(
            f"they are {'met' if fewer.meets_targets(recorded) else 'missed'} on {fewer}"
        )
    return checks


def main() -> None:
    """Run, and print the checks."""
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--tools", type=Path, required=True, help="install.sh's folder")
    add("--kvca", type=executable, default="bin/kvca")
    add("--recordings", type=Path, default="bin/versus-plan", help="their folder")
    add("--seed", type=int, default=1, help="of the chats")
    args = parser.parse_args()
    require_own_network(parser, "plan")
    print(describe_machine(), flush=True)
    layout = f"--additional-config={json.dumps({'layout': 'linear'})}"
    with testbed(args.tools, args.kvca, MODEL) as bed:
        flags = [layout, *LINEAR_FLAGS.split()]
        fleet = start_timed_fleet(bed, count=MOST_ENGINES, flags=flags)
        checks = check_plan(args, fleet)
    for text, holds in checks.items():
        print("ok" if holds else "BROKEN", text)
    sys.exit(not all(checks.values()))


if __name__ == "__main__":
    main()
