"""Plays chats beside batches, and batches with weights, on two real vLLM with a GPU's timing.

`make versus RUN=tenants` runs it in a network namespace. It compares --max-active auto with a number,
with no queue and with other routers. The exit code is 1 if a request failed, or if the machine was too busy.
"""

import argparse
import hashlib
import json
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from itertools import product
from statistics import mean, median, quantiles
from typing import Any

from machine_load import watch_machine
from routers import SETTLE_SECONDS, start_kvca
from tenant_clients import BATCHES, Chats, TenantClients, key_of
from tenant_meter import METER_FLAG, Use, read_meters
from tenant_results import WEIGHTS, Setup, TenantResults
from timed_fleet import MODEL, TimedFleet, require_own_network, start_timed_fleet
from tuned import TUNED
from words import read_vocabulary
from workloads import LEAST_REQUEST

from harness.processes import HOST, PORTS, Testbed, fetch, testbed
from report import (
    append_run,
    begin_runs,
    new_parser,
    write_report,
)

ENGINES = 2
# A run's start does not count, nor do the chats that begin in its tail.
WARM_SECONDS, MEASURED_SECONDS, TAIL_SECONDS = 20, 80, 10
FILL_SECONDS = 50  # the longer start of reasoning, whose answers fill the memory slowly
TRAFFIC = ["long", "short", "prefixes", *WEIGHTS]
# --max-active, and whether the engines compute prompts in chunks of 512 tokens.
SETTINGS = {
    "none": ("0", False),
    "64": ("64", False),
    "auto": ("auto", False),
    "auto-chunks": ("auto", True),
}
# These are settings too. They run only beside the long batch.
OTHER_ROUTERS = (LEAST_REQUEST, "smg", "vllm-router", "llm-d-affinity")


def chat_settings(goal_ms: int) -> dict[str, object]:
    """Return the chats' entry in the keys file. A goal of 0 states no time_per_token."""
    return {"class": 1, **({"time_per_token": f"{goal_ms}ms"} if goal_ms else {})}


def tenants_of(setup: Setup) -> dict[str, dict[str, object]]:
    """Return each tenant's settings. Under a number, chats need a reserve."""
    if setup.traffic in WEIGHTS:
        return {"short": {"weight": WEIGHTS[setup.traffic]}, "long": {"weight": 1}}
    if not setup.max_active:
        return {"chat": {}, setup.traffic: {}}
    reserve = {} if setup.max_active in ("0", "auto") else {"reserved_percent": 10}
    return {"chat": chat_settings(setup.goal_ms) | reserve, setup.traffic: {"class": 9}}


def write_keys(bed: Testbed, settings: dict[str, dict[str, object]]) -> str:
    """Write a keys file with each tenant's settings, and return the flag that names it."""
    tenants = []
    for name, own in settings.items():
        digest = hashlib.sha256(key_of(name).encode()).hexdigest()
        tenants.append({"name": name, "keys": [f"sha256:{digest}"], **own})
    keys = bed.scratch / "keys.yaml"
    keys.write_text(json.dumps({"tenants": tenants}))
    return f"--keys-file={keys}"


def queue_flags(engines: list[int], max_active: str) -> list[str]:
    """Return the flags of a gateway before the engines' ports, whose queue outlasts a run. A max_active of "" sets no queue flags."""
    backends = [f"--backend=http://{HOST}:{port}" for port in engines]
    if not max_active:
        return backends
    return [*backends, f"--max-active={max_active}", "--queue-wait=10m"]


def start_engines(bed: Testbed, chunks: bool, *flags: str) -> TimedFleet:
    """Start engines that meter their tenants. Raise RuntimeError if one fails."""
    if chunks:
        flags += ("--long-prefill-token-threshold=512",)
    return start_timed_fleet(bed, count=ENGINES, flags=[METER_FLAG, *flags])


def start_gateway(
    bed: Testbed, fleet: TimedFleet, setup: Setup, ports: list[int]
) -> int | None:
    """Start the nodes, and return the admin port of one. Return None for another router."""
    if setup.router in (*OTHER_ROUTERS, *TUNED):
        fleet.start_router(bed, setup.router, ports)
        return None
    flags = queue_flags([engine.port for engine in fleet.engines], setup.max_active)
    flags.append(write_keys(bed, tenants_of(setup)))
    return start_kvca(bed, "kvca", flags, ports)[0]


def watch_shares(admin: int | None, end: float) -> Counter[str]:
    """Sum up what status shows as each tenant's, once a second."""
    held: Counter[str] = Counter()
    while time.monotonic() < end:
        queue = json.loads(fetch(admin, "/cluster/status"))["queue"] if admin else {}
        for share in queue.get("shares", []):
            held[share["tenant"]] += share["held"]
        time.sleep(1)
    return held


def share_figures(use: Use, held: Counter[str]) -> dict[str, float]:
    """Return the shares of the short prompts."""
    shares = {"status": held["short"] / max(held.total(), 1)}
    for kind in ("gpu", "memory"):
        shares[kind] = use["short"][kind] / (use["short"][kind] + use["long"][kind])
    return {kind: round(share, 3) for kind, share in shares.items()}


def chat_figures(clients: TenantClients, begin: float, end: float) -> dict[str, float]:
    """Wait for the chats of the measured time, and return the times of their first tokens, later tokens and answers.

    An unfinished chat counts as if it ended now, so its times are lower bounds.
    """
    chats = clients.await_chats(begin, end - TAIL_SECONDS)
    now = time.monotonic()
    waits = [min(chat.first_token, now) - chat.start for chat in chats]
    answers = [min(chat.last_token, now) - chat.start for chat in chats]
    figures = {
        "median": round(median(waits), 2),
        "p90": round(quantiles(waits, n=10)[-1], 2),
        "chat_seconds": round(mean(answers), 2),
        "unfinished": sum(chat.last_token > now for chat in chats),
    }
    token_seconds = [
        (min(chat.last_token, now) - chat.first_token) / (chat.answer_tokens - 1)
        for chat in chats
        if chat.first_token < now
    ]
    if token_seconds:
        figures["token_ms"] = round(1000 * median(token_seconds))
    return figures


def measure(engines: Testbed, fleet: TimedFleet, setup: Setup) -> dict[str, Any]:
    """Play one setup, and return its figures. Raise RuntimeError if a program fails."""
    fleet.empty_caches()
    ports = [next(PORTS) for _ in range(setup.nodes)]
    clients = TenantClients(
        ports,
        read_vocabulary(engines.tools / "vllm/model"),
        setup.seed,
        setup.streamed,
        router=setup.router,
    )
    with (
        testbed(engines.tools, engines.kvca, MODEL) as bed,
        ThreadPoolExecutor(1) as pool,
    ):
        admin = start_gateway(bed, fleet, setup, ports)
        bed.cleanup.callback(clients.stopped.set)
        time.sleep(SETTLE_SECONDS)
        for tenant in tenants_of(setup):
            clients.start(tenant, BATCHES.get(tenant) or Chats())
        time.sleep(FILL_SECONDS if setup.traffic == "reasoning" else WARM_SECONDS)
        begin = time.monotonic()
        end = begin + MEASURED_SECONDS
        held = pool.submit(watch_shares, admin, end)
        figures = asdict(watch_machine(held.done))
        if setup.traffic in BATCHES:
            figures |= chat_figures(clients, begin, end)
    clients.join()
    figures["failed"] = sum(call.failed for call in clients.calls)
    use, shown = read_meters(engines.scratch, begin, end), held.result()
    if setup.traffic in WEIGHTS:
        return figures | share_figures(use, shown)
    tokens = use[setup.traffic][BATCHES[setup.traffic].work]
    figures["throughput"] = round(tokens / MEASURED_SECONDS)
    return figures


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = new_parser(__doc__, "versus-tenants")
    add = parser.add_argument
    add("--traffic", nargs="+", choices=[*BATCHES, *WEIGHTS], default=TRAFFIC)
    settings = [*SETTINGS, *OTHER_ROUTERS]
    add("--settings", nargs="+", choices=settings, default=settings)
    add(
        "--nodes",
        nargs="+",
        type=int,
        choices=range(1, 9),
        default=[1, 3],
        help="with auto",
    )
    add("--seeds", nargs="*", type=int, default=[0, 1], help="default: 0 1")
    add(
        "--unstreamed",
        dest="streamed",
        action="store_false",
        help="the batches ask for whole answers",
    )
    args = parser.parse_args()
    require_own_network(parser, "tenants")
    return args


def list_setups(args: argparse.Namespace) -> Iterator[Setup]:
    """Yield the runs. Weights need a queue, and no chunks."""
    for seed, traffic, name in product(args.seeds, args.traffic, args.settings):
        if name in OTHER_ROUTERS:
            if traffic == "long":
                yield Setup(traffic, "0", False, 1, seed, name, args.streamed)
            continue
        max_active, chunks = SETTINGS[name]
        if traffic in BATCHES or (max_active != "0" and not chunks):
            for nodes in args.nodes if max_active == "auto" else [1]:
                yield Setup(
                    traffic, max_active, chunks, nodes, seed, streamed=args.streamed
                )


def main() -> int:
    """Make the runs, write the report beside their file, and return the exit code."""
    args = parse_arguments()
    begin_runs(args)
    setups = list(list_setups(args))
    for chunks in sorted({setup.chunks for setup in setups}):
        with testbed(args.tools, args.kvca) as bed:
            fleet = start_engines(bed, chunks)
            for setup in (s for s in setups if s.chunks == chunks):
                run = {"setup": asdict(setup)}
                append_run(args, run | measure(bed, fleet, setup))
    results = TenantResults(args.out)
    return write_report(args.out, results.table(), results.promises())


if __name__ == "__main__":
    sys.exit(main())
