#!/usr/bin/env python3
"""Runs `go test` with the given arguments, and also fails if a test skips that .ci/skips does not list.

A test may also skip because -short or -race leaves it out: make test runs it.
It prints a line for each package, and all output of what failed.
"""

import json
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path

SKIPS = Path(__file__).with_name("skips")


def read_allowed() -> list[str]:
    """Returns the patterns of the tests that may skip. Exits if one has no reason."""
    patterns = []
    for line in SKIPS.read_text().splitlines():
        if not line or line.startswith("#"):
            continue
        pattern, _, reason = line.partition(" ")
        if not reason.strip():
            sys.exit(f"{SKIPS}: want PACKAGE.TEST and a reason, got {line!r}")
        patterns.append(pattern)
    return patterns


def is_left_out(output: str) -> bool:
    """Reports whether package longtest has skipped a test for a flag of this command."""
    return any(f"left out by {flag}:" in output for flag in sys.argv[1:])


def report(lines: Iterable[str], allowed: list[str]) -> list[str]:
    """Prints the events of `go test -json`, and returns the skips that are not allowed."""
    output: dict[str, dict[str, str]] = defaultdict(lambda: defaultdict(str))
    unlisted = []
    for line in lines:
        event = json.loads(line)
        action = event["Action"]
        package = event.get("Package", "")
        test = event.get("Test", "")
        if action == "build-output":
            print(event["Output"], end="")
        elif action == "output":
            output[package][test] += event["Output"]
        elif action not in ("pass", "skip", "fail"):
            continue
        elif not test:
            # After a panic or a timeout, this includes the tests that never ended.
            text = "".join(output.pop(package, {}).values())
            print(text if action == "fail" else text.splitlines()[-1], flush=True)
        elif action != "fail":
            text = output[package].pop(test, "")
            name = f"{package}.{test}"
            may_skip = is_left_out(text) or any(fnmatchcase(name, p) for p in allowed)
            if action == "skip" and not may_skip:
                unlisted.append(f"{name}\n{text}")
    return unlisted


def main() -> int:
    """Returns the exit status of `go test`, or 1 for a skip."""
    allowed = read_allowed()
    command = [os.environ.get("GO", "go"), "test", "-json", *sys.argv[1:]]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as go:
        unlisted = report(go.stdout or (), allowed)
    for skip in unlisted:
        print(f"FAIL: skipped, and not listed in .ci/skips: {skip}")
    return go.returncode or int(bool(unlisted))


if __name__ == "__main__":
    sys.exit(main())
