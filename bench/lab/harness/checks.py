"""A list of checks that becomes a table, and readers of the admin API and of metrics."""

import json
import signal
import sys
import time
import traceback
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn, TypeVar

from harness.processes import Testbed, testbed

Value = TypeVar("Value")


class Checks:
    """Runs checks one after another, each within a time limit.

    A check returns its figure, or raises. The table is rewritten after each check, so that it
    survives a crash of the next one.
    """

    def __init__(self, path: str | Path) -> None:
        self.path = path
        self.rows: list[str] = []
        self.failed = 0

    def run(
        self, name: str, check: Callable[..., object], *args: object, seconds: int = 30
    ) -> None:
        def time_out(*_: object) -> NoReturn:
            raise TimeoutError(f"not over after {seconds} s")

        signal.signal(signal.SIGALRM, time_out)
        signal.alarm(seconds)
        try:
            figure, verdict = check(*args), "ok"
        except Exception as fault:
            figure, verdict = f"{type(fault).__name__}: {fault}", "FAILED"
            self.failed += 1
            traceback.print_exc()
        finally:
            signal.alarm(0)
        figure = " ".join(str(figure or "").split()).replace("|", "\\|")[:600]
        self.rows.append(f"| {name} | {figure} | {verdict} |")
        print("e2e:", self.rows[-1], file=sys.stderr, flush=True)
        with open(self.path, "w") as f:
            print(
                "| what | seen | verdict |\n|---|---|---|", *self.rows, sep="\n", file=f
            )


def run_part(part: Callable[[Testbed, Checks], None]) -> None:
    """Run a script whose command line is TOOLS KVCA REPORT. Exit with 1 if a check has failed."""
    tools, kvca, report = (Path(path).resolve() for path in sys.argv[1:])
    checks = Checks(report)
    with testbed(tools, kvca) as bed:
        part(bed, checks)
    sys.exit(checks.failed > 0)


def want(condition: object, *message: object) -> None:
    if not condition:
        raise AssertionError(" ".join(map(str, message)))


def fetch(url: str, timeout: float = 5) -> str:
    with urllib.request.urlopen(url, timeout=timeout) as answer:
        return str(answer.read().decode())


def metric(url: str, name: str, **labels: object) -> float:
    """The sum of a metric's samples that have these labels."""
    total = 0.0
    for line in fetch(url + "/metrics").splitlines():
        series, _, value = line.rpartition(" ")
        if series.partition("{")[0] == name and all(
            f'{k}="{v}"' in series for k, v in labels.items()
        ):
            total += float(value)
    return total


def until(
    condition: Callable[[], Value], seconds: float, what: object, pause: float = 0.02
) -> tuple[float, Value]:
    """Waits for a condition to hold and returns the seconds that it took and its value."""
    begun = time.monotonic()
    while True:
        value = condition()
        took = time.monotonic() - begun
        if value:
            return took, value
        want(took < seconds, what, f"after {seconds} s")
        time.sleep(pause)


class Admin:
    """The gateway's admin API."""

    def __init__(self, url: str) -> None:
        self.url = url

    def status(self) -> Any:
        return json.loads(fetch(self.url + "/cluster/status"))

    def backend(self, name: str) -> Any:
        return next(b for b in self.status()["backends"] if b["id"] == name)

    def metric(self, name: str, **labels: object) -> float:
        return metric(self.url, name, **labels)

    def idle(self) -> bool:
        """Whether nothing is booked any more, in any of the places where it could be."""
        status = self.status()
        return status["reservations"]["held"] == 0 and all(
            b["active"] == 0 and b["novel_blocks"] == 0 for b in status["backends"]
        )

    def settled(self) -> str:
        took, _ = until(self.idle, 2, "load is still booked")
        want(
            self.metric("kvca_panics_total") == 0, "the gateway met a fault of its own"
        )
        granted = self.status()["reservations"]["granted"]
        return f"0 of {granted} reservations held, {1000 * took:.0f} ms after the last answer; 0 panics"
