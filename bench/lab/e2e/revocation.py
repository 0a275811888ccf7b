"""revocation.py KVCA: a key is created and one is revoked by command on three real nodes, and then all nodes are killed.

The revoked key must get 401 everywhere within 2 s. Both changes must hold afterwards, whichever node starts first.
"""

import subprocess
import sys
import time
from functools import partial
from http import HTTPStatus
from pathlib import Path

from engines import SGLANG_MODEL
from harness.nodes import Node, await_links
from harness.processes import HOST, PORTS, Testbed, testbed
from sglang_apis import CHAT, make_body, new_text, post
from upgrade import TENANTS, make_nodes, restart, takes_requests

LEAKED = TENANTS[0]
MOST_SECONDS = 2


def run_key_command(bed: Testbed, node: Node, *arguments: str) -> str:
    """Return what the command prints."""
    command = [str(bed.kvca), "key", *arguments, f"--admin={HOST}:{node.admin_port}"]
    return subprocess.check_output(command, text=True, timeout=30).strip()


def is_accepted(node: Node, key: str) -> bool:
    """Send a chat. Raise RuntimeError unless it is served or gets 401."""
    answer = post(node.port, CHAT, make_body(CHAT, [new_text(9)], False, tokens=1), key)
    if answer.status not in (HTTPStatus.OK, HTTPStatus.UNAUTHORIZED):
        raise RuntimeError(f"{answer.status} {answer.text}")
    return answer.status == HTTPStatus.OK


def start_in_turn(bed: Testbed, nodes: list[Node], new_key: str | None) -> bool:
    """Report whether each node has had both changes as soon as it could serve."""
    holds = True
    for node in nodes:
        restart(node, bed.kvca, nodes)
        node.wait_until(partial(takes_requests, node))
        if new_key:
            holds = holds and not is_accepted(node, LEAKED)
            holds = holds and is_accepted(node, new_key)
    return holds


def main() -> None:
    kvca = Path(sys.argv[1]).resolve()
    with testbed(kvca.parent, kvca, SGLANG_MODEL) as bed:
        nodes = make_nodes(bed, [next(PORTS)], "auto")
        backends = [flag for flag in nodes[0].flags if flag.startswith("--backend")]
        nodes[2].flags += backends  # so that it can serve alone, without a keys file
        for number, node in enumerate(nodes):
            node.flags.append(f"--state-dir=state-{number}")
        start_in_turn(bed, nodes, None)
        await_links(nodes)
        new_key = run_key_command(bed, nodes[2], "create", f"--tenant={LEAKED}")
        began = time.monotonic()
        print(run_key_command(bed, nodes[2], "revoke", LEAKED))
        passed = not any(is_accepted(node, LEAKED) for node in nodes)
        took = time.monotonic() - began
        print(f"all nodes refuse the key after {took:.2f} s: {passed}")
        for first in range(len(nodes)):
            for node in nodes:
                node.kill()
            holds = start_in_turn(bed, nodes[first:] + nodes[:first], new_key)
            print(f"both changes hold if gw-{first + 1} starts first: {holds}")
            passed = passed and holds
    sys.exit(not passed or took > MOST_SECONDS)


if __name__ == "__main__":
    main()
