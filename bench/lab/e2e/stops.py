"""Part L: one of two real vLLM engines is stopped under load, and no client takes a cut answer for a whole one.

The engine that stops has requests of every kind: some have begun, some wait for a slot, and more keep arriving. Each must end with a
whole answer. Only a stream that has text may end otherwise, and then with the gateway's error stream_broken.
"""

import argparse
import os
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle

from scripted_answers import is_beginning, is_whole
from scripted_engines import START_SECONDS, Engine, Launcher
from stalls import signal_children
from stops_aborts import check_abort_by_id, check_abort_of_all
from stops_clients import KINDS, Kind, Request, tokenize
from stops_fleet import LOST_AFTER, PATIENCE, SLOTS, Faults, TargetAndSpare

from harness.checks import Checks, until, want

SHUTDOWN_TIMEOUT = 10  # seconds
ARRIVAL_SECONDS = 0.15  # between two new requests


def terminate(engine: Engine) -> None:
    """Signals the API server, as Kubernetes does. vLLM then aborts its requests or leaves them hanging: that is a race."""
    os.kill(engine.group(), signal.SIGTERM)


def terminate_core_first(engine: Engine) -> None:
    """Signals every process, as systemd does, in the order in which the aborts win that race."""
    answered = partial(engine.logged, '"POST /v1/messages HTTP/1.1" 200')
    before = answered()
    signal_children(engine.group(), signal.SIGTERM)
    until(lambda: answered() > before, PATIENCE, "the core has aborted nothing")
    terminate(engine)


def terminate_gracefully(engine: Engine) -> None:
    terminate(engine)
    draining = "draining in-flight requests"
    until(lambda: engine.logged(draining), PATIENCE, "the core does not drain")


def kill_core(engine: Engine) -> None:
    signal_children(engine.group(), signal.SIGKILL)


def kill_all(engine: Engine) -> None:
    os.killpg(engine.group(), signal.SIGKILL)


@dataclass(frozen=True)
class Way:
    """A way to stop an engine, and the kinds of requests that arrive meanwhile."""

    title: str
    stop: Callable[[Engine], None]
    arriving: list[Kind] = field(default_factory=lambda: KINDS)

    @property
    def graceful(self) -> bool:
        return self.stop is terminate_gracefully


# An engine that stops gracefully fails a prompt of token ids in another way than a text. The first failure may keep later requests
# from it, so each has a run of its own.
WAYS = [
    Way("SIGTERM", terminate),
    Way("SIGTERM, to the core first", terminate_core_first),
    Way(
        "SIGTERM with --shutdown-timeout, while texts arrive",
        terminate_gracefully,
        [kind for kind in KINDS if kind.api != "ids"],
    ),
    Way(
        "SIGTERM with --shutdown-timeout, while token ids arrive",
        terminate_gracefully,
        [kind for kind in KINDS if kind.api == "ids"],
    ),
    Way("SIGKILL of the engine core", kill_core),
    Way("SIGKILL of all", kill_all),
]


def judge(request: Request) -> str | None:
    """Returns what is wrong with how a request has ended, or None."""
    if request.is_alive():
        return "never ended"
    if not request.error:
        return None if is_whole(request.text) else "cut without an error"
    if not request.text:
        return "failed before any text"
    if request.error_code() != "stream_broken":
        return "with another error than stream_broken"
    return None if is_beginning(request.text) else "with a wrong text"


def keep_sending(fleet: TargetAndSpare, kinds: list[Kind]) -> list[Request]:
    """Sends short requests until the target's port has been closed for a second, the first of each kind twice and at once."""
    prompt = tokenize(fleet.spare.url, "Count.")
    requests = fleet.send(prompt, 2 * kinds)
    turns = cycle(kinds)
    began = last_open = time.monotonic()
    while time.monotonic() < last_open + 1:
        want(last_open < began + SHUTDOWN_TIMEOUT + PATIENCE, "the port stays open")
        requests += fleet.send(prompt, [next(turns)])
        time.sleep(ARRIVAL_SECONDS)
        if fleet.target.listens():
            last_open = time.monotonic()
    return requests


def check_stop(fleet: TargetAndSpare, way: Way) -> str:
    """The answers to one prompt outlast the target. Those to another finish after the signal, if the target stops gracefully."""
    long, short = fleet.endless_prompt(), fleet.endless_prompt()
    fleet.use_spare(False)
    outlasting, finishing = fleet.send(long), fleet.send(short)
    fleet.await_begun(outlasting + finishing)
    waiting = fleet.send(long, 2 * KINDS)  # more than the slots that become free
    fleet.await_load(SLOTS, len(waiting))
    fleet.use_spare(True)

    began = time.monotonic()
    way.stop(fleet.target)
    if way.graceful:
        fleet.finish_answers(short)
    arriving = keep_sending(fleet, way.arriving)
    fleet.finish_answers(short)
    fleet.finish_answers(long)
    requests = outlasting + finishing + waiting + arriving
    deadline = time.monotonic() + LOST_AFTER + PATIENCE
    for request in requests:
        request.join(max(deadline - time.monotonic(), 0))
    figure = (
        f"begun: {count_ends(outlasting + finishing)}; waiting: {count_ends(waiting)}; arriving: {count_ends(arriving)}; "
        f"{fleet.retries()} retries; over after {time.monotonic() - began:.0f} s"
    )

    faults = Faults()
    for request in requests:
        faults.add(judge(request), request)
    for request in outlasting + waiting:
        if request.backend == "target" and is_whole(request.text):
            faults.add("not cut by the stop", request)
    for request in finishing if way.graceful else []:
        if request.backend != "target" or request.error:
            faults.add("not finished within the timeout", request)
    faults.want_none(figure)
    want(any(r.error for r in outlasting), "the stop has cut nothing;", figure)
    fleet.node.admin.settled()
    return figure


def count_ends(requests: list[Request]) -> str:
    whole = sum(is_whole(r.text) and not r.error for r in requests)
    broken = sum(bool(r.text) and r.error_code() == "stream_broken" for r in requests)
    return f"{whole} of {len(requests)} whole" + f", {broken} stream_broken" * (
        broken > 0
    )


ABORTS: dict[str, Callable[[TargetAndSpare], str]] = {
    f"{title}, {'through' if through else 'past'} the gateway": partial(
        check, through_gateway=through
    )
    for title, check in (
        ("/abort_requests", partial(check_abort_of_all, path="/abort_requests")),
        ("/pause", partial(check_abort_of_all, path="/pause")),
        *(
            (f"{path} by the body's request_id", partial(check_abort_by_id, path=path))
            for path in ("/abort_requests", "/inference/v1/abort_requests")
        ),
    )
    for through in (True, False)
}


class Stops:
    """Runs checks on one spare engine. Each gets a new gateway, and each stop a new target."""

    def __init__(self, kvca: str, launcher: Launcher) -> None:
        self.kvca = kvca
        self.launcher = launcher
        self.spare = launcher.start("spare", "--max-num-seqs=256")
        self.aborted: Engine | None = None

    def start_target(self, name: str, *arguments: str) -> Engine:
        return self.launcher.start(name, f"--max-num-seqs={SLOTS}", *arguments)

    def run_stop(self, way: Way) -> str:
        timeout = f"--shutdown-timeout={SHUTDOWN_TIMEOUT if way.graceful else 0}"
        target = self.start_target(f"target-{WAYS.index(way)}", timeout)
        try:
            with TargetAndSpare(self.kvca, self.launcher, target, self.spare) as fleet:
                return check_stop(fleet, way)
        finally:
            target.kill()

    def run_abort(self, check: Callable[[TargetAndSpare], str]) -> str:
        self.aborted = self.aborted or self.start_target("target-aborts")
        with TargetAndSpare(
            self.kvca, self.launcher, self.aborted, self.spare
        ) as fleet:
            return check(fleet)


def main() -> None:
    parser = argparse.ArgumentParser()
    for name in ("kvca", "work", "report", "model"):
        parser.add_argument("--" + name, required=True)
    parser.add_argument("--python", required=True, help="vLLM's interpreter")
    parser.add_argument("--only", default="", help="a part of the titles to run")
    args = parser.parse_args()
    checks = Checks(args.report)
    launcher = Launcher(args.python, args.work, args.model)
    try:
        stops = Stops(args.kvca, launcher)
        runs = {way.title: partial(stops.run_stop, way) for way in WAYS}
        runs |= {title: partial(stops.run_abort, c) for title, c in ABORTS.items()}
        for title, run in runs.items():
            if args.only in title:
                checks.run(title, run, seconds=START_SECONDS)
    finally:
        launcher.close()
    sys.exit(checks.failed > 0 or not checks.rows)


if __name__ == "__main__":
    main()
