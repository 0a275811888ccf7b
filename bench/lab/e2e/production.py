"""Part V: the commands of docs/production.md as they stand there, and then mistakes and the steps of docs/upkeep.md under load.

production.py KVCA NGINX REPORT
"""

import gzip
import json
import re
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import production_capacity as capacity
import production_hosts as hosts
import production_upkeep as upkeep
from harness.checks import Checks, until, want
from production_hosts import ADDED_NODE, LAB, NODES, OPERATOR, PROXY, file_of, run, ssh
from production_traffic import (
    CHUNKS,
    MODEL,
    Client,
    Load,
    new_mark,
    runs,
    start_engines,
)

PAGE = Path("docs/production.md").read_text()
SETTINGS, ACCESS_LOG = "/etc/kvca/kvca.yaml", "/var/log/kvca/access.log"
WELL = "All is well: 2 backends, 2 nodes."
# The node with the mistakes.
SECOND = NODES[1]
# It outlasts nginx's fail_timeout, so that nginx tries the node again.
FAULT_SECONDS = 15

Edit = Callable[[str], str]


def commands_under(heading: str) -> str:
    """Returns the first block of commands under a heading of the page."""
    return upkeep.blocks_under(heading, PAGE)[0]


def client(authority: str = "root.crt") -> Client:
    key = (LAB / "operator/kvca-setup/client.key").read_text().strip()
    return Client(key, str(LAB / "operator" / authority))


def status(node: str) -> dict[str, Any]:
    """Returns nothing while the node does not answer."""
    text = ssh(node, f"kvca status --json --config {SETTINGS} || echo {{}}")
    return dict(json.loads(text))


def await_well() -> None:
    def is_well(node: str) -> bool:
        return WELL[:-1] in status(node).get("summary", {}).get("text", "")

    until(lambda: all(map(is_well, NODES)), 90, "not all is well", pause=0.3)


def served(node: str) -> int:
    return len(file_of(node, ACCESS_LOG).read_text().splitlines())


def await_requests(node: str) -> None:
    time.sleep(0.5)  # for the last lines of its earlier run
    before = served(node)
    until(lambda: served(node) > before, 20, node, pause=0.3)


def follow_the_page() -> str:
    steps = [commands_under(f"{number}.") for number in (1, 2, 3, 4)]
    commands = [c for c in "".join(steps).replace("\\\n", "").splitlines() if c]
    routine = re.compile(r"scp |ssh -t \S+ 'sudo (install|systemctl) ")
    others = [c for c in commands if not routine.match(c)]
    want(len(others) <= 5, "more than five commands:", others)
    run("".join(steps[:3]))
    time.sleep(5)  # "Give the nodes a few seconds."
    seen = run(steps[3])
    want(seen.startswith(WELL) and f'"{MODEL}"' in seen, seen)
    seen = run(upkeep.blocks_under("4. Check it", PAGE)[1])
    want(seen.startswith(WELL), "from another host:", seen)
    for node in NODES:
        ssh(node, f"kvca config check --strict {SETTINGS}")
    return f"{len(others)} commands, and {len(commands) - len(others)} that copy or start; {WELL}"


def check_way(caller: Client) -> str:
    """Checks what passes nginx."""
    mark = new_mark()
    times = caller.chat(mark, stream=True)
    spread = times[CHUNKS - 1] - times[0]
    want(spread > 0.2, "the chunks of 0.4 s came within", spread)
    want(runs[mark] == [f"{OPERATOR}, {PROXY}"], "the engine saw", runs[mark])
    want(caller.echo(b"hello") == b"hello", "the WebSocket changed its text")
    caller.chat(new_mark(), stream=False, size=4 << 20)
    return f"a stream's chunks over {spread:.1f} s, the client's address, a WebSocket's echo, a prompt of 4 MiB"


def check_wrong_key() -> str:
    stranger = Client("wrong", str(LAB / "operator/root.crt"))
    with Load(stranger) as load:
        time.sleep(3)
    want(set(load.failures) == {"status 401"}, set(load.failures))
    want(not any(mark in runs for mark in load.sent), "a request has run")
    return f"{len(load.failures)} of {len(load.sent)} requests got 401"


def restart(node: str) -> None:
    ssh(node, "systemctl restart kvca")


@contextmanager
def mistake(edits: dict[str, Edit]) -> Iterator[None]:
    """Restarts the second node with edited files. At the end it restarts with the right ones, and must get requests again."""
    before = {
        file_of(SECOND, path): file_of(SECOND, path).read_text() for path in edits
    }
    for (file, text), edit in zip(before.items(), edits.values(), strict=True):
        want(edit(text) != text, "the edit does not change", file)
        file.write_text(edit(text))
    try:
        restart(SECOND)
        time.sleep(FAULT_SECONDS)
        yield
    finally:
        for file, text in before.items():
            file.write_text(text)
        restart(SECOND)
        await_well()
    await_requests(SECOND)


def wrong_backends(text: str) -> str:
    return text.replace(":8000", ":8001")


def wrong_secret(_: str) -> str:
    return "the secret of another cluster, long enough to be one\n"


def without_own_files(text: str) -> str:
    return re.sub(r"(?m)^(backend:|  - .*:8000.*|keys_file: .*)\n", "", text)


def under_mistake(edits: dict[str, Edit], is_ready: bool) -> str:
    with Load(client()) as load, mistake(edits):
        seen = status(SECOND)
        want(seen["ready"] == is_ready, "ready:", seen["ready"])
        want(seen["summary"]["level"] == "fault", seen["summary"])
    return load.verdict()


def without_the_setting() -> str:
    """Shows that the load notices a node which is not ready."""

    def edit(text: str) -> str:
        return wrong_backends(text).replace("when_ready: true", "when_ready: false")

    with Load(client()) as load, mistake({SETTINGS: edit}):
        pass
    want(load.failures, "no request has failed")
    return load.verdict(may_fail=True)


def restart_in_turn() -> str:
    with Load(client()) as load:
        for node in NODES * 3:
            restart(node)
            await_well()
    return load.verdict()


def kill_a_node() -> str:
    with Load(client()) as load:
        time.sleep(FAULT_SECONDS)  # nginx has both nodes in use again
        ssh(SECOND, "systemctl kill --signal KILL kvca")
        restart(SECOND)
        await_well()
    want(0 < len(load.failures) <= len(load.threads), load.verdict(may_fail=True))
    return load.verdict(may_fail=True)


def logged_chats() -> int:
    total = 0
    for node in NODES:
        for file in file_of(node, ACCESS_LOG).parent.iterdir():
            text = file.read_bytes()
            total += (gzip.decompress(text) if file.suffix == ".gz" else text).count(
                b"/v1/chat/completions"
            )
    return total


def rotate_logs() -> str:
    time.sleep(1)  # for the last lines
    before = logged_chats()
    with Load(client()) as load:
        for _ in range(2):
            for node in NODES:
                ssh(
                    node,
                    "logrotate --force --state /var/log/state /etc/logrotate.d/kvca",
                )
            time.sleep(3)
    until(lambda: logged_chats() - before == len(load.sent), 5, "lines are missing")
    names = sorted(file.name for file in file_of(NODES[0], ACCESS_LOG).parent.iterdir())
    want(names == ["access.log", "access.log.1", "access.log.2.gz"], names)
    return f"a line for each of {len(load.sent)} requests, in {', '.join(names)}"


def check_disk(spool_changed: int) -> str:
    want(
        file_of(PROXY, "/var/log/spool").stat().st_mtime_ns == spool_changed,
        "nginx has made a temporary file",
    )
    return f"no temporary file in {len(runs)} requests"


def set_up_again(init: str, before_nginx: str = "") -> None:
    """Replaces the setup, by the commands that kvca init prints."""
    printed = run(f"rm -r kvca-setup; {init}")
    commands = re.findall(r"(?m)^  (.*)$", printed)
    run("\n".join([before_nginx, *commands[:-2]]))
    await_well()


def end_tls_at_nginx() -> str:
    init = commands_under("1.").replace("--tls-cert tls.crt --tls-key tls.key", "")
    set_up_again(
        init,
        "cp tls.crt kvca-setup/nginx/kvca.crt; cp tls.key kvca-setup/nginx/kvca.key",
    )
    return (
        check_way(client())
        + "; "
        + under_mistake({SETTINGS: wrong_backends}, is_ready=False)
    )


def use_trial_certificate() -> str:
    set_up_again(commands_under("Other ways") + commands_under("1."))
    return check_way(client("tls.crt"))


def main(kvca: str, nginx: str, report: str) -> int:
    hosts.make_network(kvca, nginx)
    authority = hosts.make_certificates()
    for address in (*NODES, ADDED_NODE, PROXY):
        hosts.make_host(address, authority)
    start_engines()
    checks = Checks(report)
    checks.run("the page's steps", follow_the_page, seconds=90)
    if not checks.failed:
        spool_changed = file_of(PROXY, "/var/log/spool").stat().st_mtime_ns
        secret: dict[str, Edit] = {"/etc/kvca/cluster.secret": wrong_secret}
        for name, check in {
            "through nginx": lambda: check_way(client()),
            "a wrong key": check_wrong_key,
            "a restart with wrong backends": lambda: under_mistake(
                {SETTINGS: wrong_backends}, is_ready=False
            ),
            "a restart with a wrong secret": lambda: under_mistake(
                secret, is_ready=True
            ),
            "the same, of a node without backends and keys": lambda: under_mistake(
                {**secret, SETTINGS: without_own_files}, is_ready=False
            ),
            "wrong backends without listen_when_ready, which must cost requests": without_the_setting,
            "six restarts in turn": restart_in_turn,
            "a killed node, which costs its own requests": kill_a_node,
            "logrotate, twice": rotate_logs,
            "nginx's disk": lambda: check_disk(spool_changed),
            "TLS that ends at nginx, with wrong backends too": end_tls_at_nginx,
            "the certificate for a trial": use_trial_certificate,
            "10,000 streams and 64 nodes": lambda: capacity.carry_streams(
                commands_under("1."), client("tls.crt")
            ),
            "upkeep under load, and its bill": upkeep.follow_the_page,
        }.items():
            checks.run(name, check, seconds=300)
    for address, service in (*((node, "kvca") for node in NODES), (PROXY, "nginx")):
        log = file_of(address, f"/var/log/{service}.log")
        if log.exists():
            Path(report).with_name(f"production-{address}.log").write_text(
                log.read_text()
            )
    return 1 if checks.failed else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
