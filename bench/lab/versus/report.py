"""What all comparisons share: their common arguments, their file of runs, and the report beside it."""

import argparse
import json
import signal
import subprocess
from collections.abc import Iterable, Iterator
from datetime import date
from pathlib import Path
from typing import Any, NamedTuple

from harness.processes import START_SECONDS, executable
from machine_load import describe_machine

MOST_LAG_MS = (
    30  # of the clients' timers; a run with 40 was a tenth slower than its like with 7
)
# The fields that say where a run comes from, with their titles in a report.
ORIGIN = {"date": "Date", "version": "KVCA", "machine": "Machine"}

# Whether each promise is kept, and its figures. A plain pair is a check, which fails the command.
Promises = Iterator[tuple[bool, str]]


class Goal(NamedTuple):
    """A promise about a time or a rate. It is printed, and fails nothing."""

    met: bool
    text: str


def at_most(value: float, limit: float, text: str) -> Goal:
    """Return the goal of a value of at most limit, which is above 0."""
    distance = "" if value <= limit else f" ({value / limit - 1:+.1%})"
    return Goal(value <= limit, f"{text}, want {limit:.4g} at most{distance}")


def at_least(value: float, limit: float, text: str) -> Goal:
    """Return the goal of a value of at least limit, which is above 0."""
    distance = "" if value >= limit else f" ({value / limit - 1:+.1%})"
    return Goal(value >= limit, f"{text}, want {limit:.4g} at least{distance}")


def named(name: str, promises: Iterable[tuple[bool, str]]) -> Promises:
    """Yield the promises with a name before each text."""
    for promise in promises:
        pair = promise[0], f"{name}: {promise[1]}"
        yield Goal(*pair) if isinstance(promise, Goal) else pair


def describe_promise(promise: tuple[bool, str]) -> str:
    """Return a promise's line in a report."""
    kept, text = promise
    if isinstance(promise, Goal):
        return f"* goal {'met' if kept else 'missed'}: {text}"
    return f"* {'kept' if kept else 'BROKEN'}: {text}"


def new_parser(description: str | None, name: str) -> argparse.ArgumentParser:
    """Return a parser with the common arguments. name is that of the stored results."""
    parser = argparse.ArgumentParser(description=description)
    add = parser.add_argument
    add("--tools", type=Path, required=True, help="the folder of install.sh")
    add("--kvca", type=executable, default="bin/kvca")
    add("--out", type=Path, default=f"bench/lab/results/{name}.jsonl")
    add("--append", action="store_true", help="keep the other runs that --out has")
    return parser


def begin_runs(args: argparse.Namespace) -> None:
    """Empty the file of runs unless --append is set, and let SIGTERM clean up as Ctrl-C does."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    args.out.open("a" if args.append else "w").close()


def version_of(kvca: Path) -> str:
    """Return a binary's version, which names its commit if make has built it."""
    command = [str(kvca), "--version"]
    return subprocess.check_output(command, text=True, timeout=START_SECONDS).split()[1]


def append_run(args: argparse.Namespace, run: dict[str, Any]) -> None:
    """Print the fields of a run, and add them with its ORIGIN to the JSON lines of --out."""
    print(json.dumps(run), flush=True)
    origin = {
        "date": date.today().isoformat(),
        "version": version_of(args.kvca),
        "machine": describe_machine(),
    }
    with args.out.open("a") as out:
        print(json.dumps(run | origin), file=out)


def read_runs(path: Path) -> list[dict[str, Any]]:
    """Return the runs of a file without their ORIGIN, the oldest first."""
    runs = map(json.loads, path.read_text().splitlines())
    return [{name: run[name] for name in run if name not in ORIGIN} for run in runs]


def describe_origin(path: Path) -> Iterator[str]:
    """Yield a list of the dates, versions and machines that the runs of a file name."""
    runs = [json.loads(line) for line in path.read_text().splitlines()]
    for name, title in ORIGIN.items():
        if values := sorted({run[name] for run in runs if name in run}):
            yield f"* {title}: {'; '.join(values)}"


def table_row(cells: Iterable[object]) -> str:
    """Return a row of a Markdown table."""
    return "| " + " | ".join(map(str, cells)) + " |"


def table_head(titles: list[str]) -> str:
    """Return the first two lines of a Markdown table."""
    return table_row(titles) + "\n" + "|---" * len(titles) + "|"


def write_report(runs: Path, table: Iterable[str], promises: Promises) -> int:
    """Print the report, and write it beside the file of runs. Return 1 if a check fails."""
    checks = list(promises)
    verdicts = [describe_promise(check) for check in checks]
    head = [f"# {runs.stem}", "", *describe_origin(runs)]
    report = "\n".join([*head, "", *table, "", *verdicts, ""])
    runs.with_suffix(".md").write_text(report)
    print(report)
    return 0 if all(check[0] or isinstance(check, Goal) for check in checks) else 1
