"""Converts the Claude-Code traces of kv-cache-tester to run-length form.

Usage: convert_agent_sessions.py FOLDER > agent_sessions.jsonl

FOLDER has the files trace_NNNN.json. README.md describes the selection and the format.
"""

import hashlib
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Object = dict[str, Any]

# Files of this size or more are left out.
FILE_LIMIT_BYTES = 4 << 20


def is_selected(path: Path) -> bool:
    """Takes about half of the sessions: those whose name has an even SHA-1."""
    digest = hashlib.sha1(path.stem.encode()).digest()
    return digest[-1] % 2 == 0 and path.stat().st_size < FILE_LIMIT_BYTES


def id_runs(ids: list[int]) -> list[list[int]]:
    """Returns [first id, count] for each run of consecutive ids."""
    runs: list[list[int]] = []
    for block in ids:
        if runs and block == runs[-1][0] + runs[-1][1]:
            runs[-1][1] += 1
        else:
            runs.append([block, 1])
    return runs


def request_lines(chain: str, requests: list[Object]) -> Iterator[Object]:
    """Yields a line for each request. The Nth sub-agent of a chain is chain/sN."""
    subagents = 0
    for request in requests:
        if request["type"] == "subagent":
            subagents += 1
            yield from request_lines(f"{chain}/s{subagents}", request["requests"])
            continue
        yield {
            "s": chain,
            "t": request["t"],
            "in": request["in"],
            "out": request["out"],
            "think": request.get("think_time"),
            "api": request.get("api_time"),
            "stop": request["stop"],
            "m": request["model"],
            "h": id_runs(request["hash_ids"]),
        }


def session_lines(session: Object) -> Iterator[Object]:
    yield {
        "s": session["id"],
        "meta": 1,
        "bs": session["block_size"],
        "tool_tokens": session["tool_tokens"],
        "system_tokens": session["system_tokens"],
    }
    yield from request_lines(session["id"], session["requests"])


def main(folder: Path) -> None:
    paths = sorted(filter(is_selected, folder.glob("trace_*.json")))
    if not paths:
        sys.exit(f"{folder} has no trace_NNNN.json of the selection")
    for path in paths:
        for line in session_lines(json.loads(path.read_bytes())):
            print(json.dumps(line, separators=(",", ":")))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]))
