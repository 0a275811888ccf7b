"""Plays an unstreamed batch on each kind of real engine, without a queue and under --max-active auto.

`make versus RUN=admission` and `make versus RUN=pace` run it in a network namespace. Each run has a new gateway, which has
learned nothing. The exit code is 1 if requests failed under auto, or if the machine was too busy.
"""

import argparse
import json
import math
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, replace
from itertools import groupby, product
from pathlib import Path
from statistics import median
from typing import Any

from admission_fleets import RunningEngines
from admission_results import AdmissionResults
from admission_setups import ENGINE_SETUPS, SETUPS, AdmissionSetup
from client import Call
from engine_gauges import Reading, await_idle, gauge_figures, read_gauges
from machine_load import watch_machine
from routers import SETTLE_SECONDS, start_kvca
from tenant_clients import Batch, Chats, TenantClients
from tenant_meter import read_meters
from timed_fleet import MODEL, require_own_network
from versus_tenants import (
    TAIL_SECONDS,
    chat_figures,
    chat_settings,
    queue_flags,
    write_keys,
)
from words import read_vocabulary

from harness.processes import PORTS, Testbed, fetch, testbed
from report import (
    append_run,
    begin_runs,
    new_parser,
    write_report,
)

QUEUES = ["none", "auto"]
RAMP_SECONDS = 0.5  # a script starts all its workers before any gauge shows them
LEAST_SECONDS = TAIL_SECONDS + 5  # in which some chats count


def longest_chat_wait(calls: list[Call], begin: float, end: float) -> float:
    """Return the most seconds that a chat had waited for its first token between two times."""
    chats = [c for c in calls if c.tenant == "chat" and c.first_token >= begin]
    return round(max([0, *(min(c.first_token, end) - c.start for c in chats)]), 2)


def agent_figures(calls: list[Call], admin: int) -> dict[str, float]:
    """Return the chats' time per token by a node's status, and how much of their answers was one pause. Missing figures are 0."""
    status = json.loads(fetch(admin, "/cluster/status"))
    tenants = {row["name"]: row["tpot_ms"] for row in status["usage"]["tenants"]}
    pauses = [
        call.longest_pause / (call.last_token - call.first_token)
        for call in calls
        if call.tenant == "chat" and call.first_token < call.last_token < math.inf
    ]
    return {
        "tenant_token_ms": round(tenants.get("chat") or 0),
        "backend_token_ms": round(status["backends"][0]["last_minute"]["tpot_ms"] or 0),
        "pause_percent": round(100 * median(pauses or [0])),
    }


@dataclass(frozen=True)
class Comparison:
    """The runs of one set-up, on the same engines."""

    args: argparse.Namespace
    name: str
    engines: Testbed
    fleet: RunningEngines

    @property
    def setup(self) -> AdmissionSetup:
        """The engines and their traffic."""
        return SETUPS[self.name]

    def chats(self, queue: str) -> Chats | Batch | None:
        """Return the chats of a run, or None if its batch runs alone."""
        return None if queue == "none" and self.setup.baseline else self.setup.chats

    def measure(self, queue: str, nodes: int) -> dict[str, Any]:
        """Make one run, and return its figures. Raise RuntimeError or OSError if a program fails."""
        args = self.args
        await_idle(self.fleet.ports)
        self.fleet.empty_caches()
        clients = TenantClients(
            [next(PORTS) for _ in range(nodes)],
            read_vocabulary(args.tools / "vllm/model"),
            args.seed,
            batches_stream=args.streamed,
            limits_answers=not self.fleet.gpu_rate,
            chats_call_tools=bool(self.setup.plain_twin),
        )
        with ThreadPoolExecutor(1) as pool, testbed(args.tools, args.kvca) as bed:
            admin = self.start_traffic(bed, queue, clients)
            begin = time.monotonic() + self.setup.warm_seconds
            watch = pool.submit(self.watch_engines, clients, begin)
            figures = asdict(watch_machine(watch.done))
            readings = watch.result()
            if self.chats(queue) and self.setup.checks_status:
                figures |= agent_figures(clients.calls, admin)
            if self.chats(queue):
                figures |= chat_figures(clients, begin, readings[-1].at)
                figures["max"] = longest_chat_wait(clients.calls, 0, time.monotonic())
            if args.keep:
                folder = args.keep / f"{self.name}-{queue}-{nodes}"
                keep_logs(bed, folder)
                (folder / "status.json").write_text(fetch(admin, "/cluster/status"))
                (folder / "metrics.txt").write_text(readings[len(readings) // 2].pages)
        clients.join()
        figures |= self.traffic_figures(clients.calls, begin, readings[-1].at)
        return figures | gauge_figures(readings, begin)

    def start_traffic(self, bed: Testbed, queue: str, clients: TenantClients) -> int:
        """Start the nodes and their clients, which all end with bed. Return an admin port."""
        flags = queue_flags(self.fleet.ports, "0" if queue == "none" else queue)
        if self.setup.chats:
            chat = chat_settings(self.setup.goal_ms)
            flags.append(write_keys(bed, {"chat": chat, "batch": {"class": 9}}))
        admins = start_kvca(bed, "kvca", flags, clients.ports)
        bed.cleanup.callback(clients.stopped.set)
        time.sleep(SETTLE_SECONDS)
        if chats := self.chats(queue):
            clients.start("chat", chats)
            time.sleep(self.setup.lead_seconds)
        clients.start("batch", replace(self.setup.batch, ramp_seconds=RAMP_SECONDS))
        return admins[0]

    def watch_engines(self, clients: TenantClients, begin: float) -> list[Reading]:
        """Read the gauges once a second, until the measured time or the clients end."""
        end = begin + (self.args.seconds or self.setup.seconds)
        readings = [read_gauges(self.fleet.ports)]
        while readings[-1].at < end and not clients.ended():
            time.sleep(max(0, readings[-1].at + 1 - time.monotonic()))
            readings.append(read_gauges(self.fleet.ports))
            if self.args.timeline:
                before, now = readings[-2:]
                wait = longest_chat_wait(clients.calls, before.at, now.at)
                seconds = now.at - readings[0].at
                print(
                    f"{seconds:3.0f} s | {now.describe(before)} | chat waits {wait} s",
                    flush=True,
                )
        return readings

    def traffic_figures(
        self, calls: list[Call], begin: float, end: float
    ) -> dict[str, float]:
        """Return what the batch got, and the counts of all requests.

        Timed engines meter each step. On others a request's tokens count when its answer arrives.
        """
        figures: dict[str, float] = {
            "answered": sum(call.last_token < math.inf for call in calls),
            "failed": sum(call.failed for call in calls),
        }
        work, seconds = self.setup.batch.work, end - begin
        if self.fleet.gpu_rate:
            use = read_meters(self.engines.scratch, begin, end)
            tokens = use["batch"][work]
            busy = sum(sums["gpu"] for sums in use.values()) / self.fleet.gpu_rate
            figures["gpu_percent"] = round(100 * busy / seconds)
        else:
            tokens = sum(
                call.prompt_tokens if work == "prompt" else call.answer_tokens
                for call in calls
                if call.tenant == "batch" and begin <= call.last_token < end
            )
        figures["throughput"] = round(tokens / seconds)
        return figures


def list_runs(args: argparse.Namespace) -> list[tuple[str, str, int]]:
    """Return the set-up, the queue and the nodes of each run. A shared baseline runs once."""
    runs = []
    for name, queue in product(args.setups, args.queues):
        if queue == "none":
            runs.append((SETUPS[name].baseline or name, queue, 1))
        else:
            sizes = args.nodes if queue == "auto" else [1]
            runs += [(name, queue, nodes) for nodes in sizes]
    return list(dict.fromkeys(runs))


def compare(args: argparse.Namespace, runs: list[tuple[str, str, int]]) -> None:
    """Start the engines that some of list_runs share, and add each run to the file."""
    first, start = runs[0][0], time.monotonic()
    with testbed(args.tools, args.kvca, MODEL) as bed:
        if args.keep:
            bed.cleanup.callback(keep_logs, bed, args.keep / f"{first}-engines")
        fleet = SETUPS[first].start(bed)
        print(
            f"{first}: the engines started in {time.monotonic() - start:.0f} s",
            flush=True,
        )
        for name, queue, nodes in runs:
            run = {"setup": name, "queue": queue, "nodes": nodes}
            run |= Comparison(args, name, bed, fleet).measure(queue, nodes)
            append_run(args, run | {"seed": args.seed, "streamed": args.streamed})


def keep_logs(bed: Testbed, folder: Path) -> None:
    """Copy the output of a testbed's processes, numbered in the order of their starts."""
    folder.mkdir(parents=True, exist_ok=True)
    for number, log in enumerate(sorted(bed.scratch.glob("*.log"))):
        shutil.copy(log, folder / f"{number}.log")


def queue_name(word: str) -> str:
    """Read an argument of --queues."""
    if word not in QUEUES and not word.isdecimal():
        raise argparse.ArgumentTypeError(f"{word}: want none, auto or a number")
    return word


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = new_parser(__doc__, "versus-admission")
    add = parser.add_argument
    add("--setups", nargs="*", choices=SETUPS, default=list(ENGINE_SETUPS))
    add(
        "--queues",
        nargs="+",
        type=queue_name,
        default=QUEUES,
        help="none, auto, or a number for --max-active",
    )
    add(
        "--nodes",
        nargs="+",
        type=int,
        choices=range(1, 9),
        default=[1],
        help="with auto",
    )
    add("--seed", type=int, default=0)
    add("--seconds", type=int, help="measured in each run, in place of the set-up's")
    add("--streamed", action="store_true", help="the batches stream too")
    add("--timeline", action="store_true", help="print the engines' gauges each second")
    add(
        "--keep",
        type=Path,
        help="a folder for logs, KVCA's status and the engines' metrics",
    )
    args = parser.parse_args()
    if args.seconds is not None and args.seconds < LEAST_SECONDS:
        parser.error(f"--seconds is {args.seconds}: want at least {LEAST_SECONDS}")
    require_own_network(parser, "admission")
    return args


def main() -> int:
    """Make the runs, write the report beside their file, and return the exit code."""
    args = parse_arguments()
    begin_runs(args)
    for _, runs in groupby(list_runs(args), lambda run: SETUPS[run[0]].start):
        compare(args, list(runs))
    results = AdmissionResults(args.out)
    return write_report(args.out, results.table(), results.promises())


if __name__ == "__main__":
    sys.exit(main())
