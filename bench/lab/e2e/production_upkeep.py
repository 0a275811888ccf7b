"""The end of part V: the commands of docs/upkeep.md as they stand there, under one load, on the setup with the trial certificate."""

import json
import re
import ssl
import time
from functools import partial
from pathlib import Path

from harness.checks import until, want
from production_hosts import (
    ADDED_NODE,
    ENGINES,
    LAB,
    NAME,
    NODES,
    PROXY,
    file_of,
    install_package,
    run,
    ssh,
)
from production_traffic import Client, Load, completed, new_mark

PAGE = Path("docs/upkeep.md").read_text()
SETTINGS = "/etc/kvca/kvca.yaml"
ALL_NODES = (*NODES, ADDED_NODE)
OPERATOR_FILES = LAB / "operator"


def blocks_under(heading: str, page: str = PAGE) -> list[str]:
    """Returns the blocks of commands in the section whose heading begins so."""
    section = page.partition(f"\n## {heading}")[2].partition("\n## ")[0]
    blocks = re.findall(r"(?ms)^```sh\n(.*?)^```", section)
    want(blocks, "the page has no commands under", heading)
    return blocks


def await_nodes() -> None:
    """Waits until each node serves clients."""

    def has_served(node: str, before: int) -> bool:
        return file_of(node, "/var/log/kvca/access.log").stat().st_size > before

    time.sleep(3)
    for node in ALL_NODES:
        before = file_of(node, "/var/log/kvca/access.log").stat().st_size
        until(partial(has_served, node, before), 30, node, pause=0.3)


def shows(address: str, port: int, chain: str) -> bool:
    return ssl.get_server_certificate((address, port), timeout=10) in chain


def renew(make_files: str, caller: Client) -> None:
    """Takes the commands that write tls.crt, tls.key and authority.crt."""
    run(make_files)
    trust, *install = blocks_under("Renew the certificate")
    run(trust)
    caller.tls = ssl.create_default_context(
        cadata=file_of(PROXY, "/etc/nginx/conf.d/kvca-ca.crt").read_text()
    )
    run("".join(install))
    chain = (OPERATOR_FILES / "tls.crt").read_text()
    for address, port in ((NAME, 443), *((node, 8080) for node in NODES)):
        until(partial(shows, address, port, chain), 15, "the old certificate", pause=1)
    time.sleep(2)


def run_canary() -> None:
    """Gives the second engine half of the conversations, and ends that by the script of docs/make-changes.md."""
    for number, node in enumerate(ALL_NODES, 1):
        (LAB / f"gw-{number}").symlink_to(node)
        file, url = file_of(node, SETTINGS), f"http://{ENGINES[1]}:8000"
        entry = f'{{id: gpu-2, url: "{url}", group: next}}'
        text = file.read_text().replace(f'"gpu-2={url}"', entry)
        file.write_text(text + "group_share: [next=50]\n")
    page = Path("docs/make-changes.md").read_text()
    (OPERATOR_FILES / "share.sh").write_text(blocks_under("Try a new", page)[0])

    def engines_in_use() -> set[str]:
        time.sleep(8)  # for the reload, and the requests that are under way
        before = len(completed)
        time.sleep(3)
        return {engine for engine, _, _ in completed[before:]}

    want(engines_in_use() == set(ENGINES), "the canary gets no requests")
    run("sh share.sh 0")
    want(engines_in_use() == {ENGINES[0]}, "the canary still gets requests")


def is_refused_everywhere(key: str) -> bool:
    command = (
        f'curl -sk -o /dev/null -w %{{http_code}} -H "Authorization: Bearer {key}"'
    )
    return all(run(f"{command} https://{n}:8080/v1/models") == "401" for n in ALL_NODES)


def revoke_first_key() -> None:
    listing, revocation = blocks_under("Create or revoke")[1].splitlines()
    in_file = re.search(r"(?m)^main +(\w{8}) +\d", run(listing))
    if not in_file:
        raise AssertionError("the first key is not listed")
    run(revocation.replace("FINGERPRINT", in_file[1]))


def replace_host() -> None:
    stop, restore = blocks_under("Replace a host")
    run(stop + blocks_under("Collect the access logs")[0])
    install_package(NODES[1])
    run(restore)


def check_bill(first_run: int) -> str:
    collect, report = blocks_under("Collect the access logs")
    time.sleep(2)  # for the last lines
    run(collect)
    rows = json.loads(run(report.replace("usage", "usage --json --by key")))
    row = next(row for row in rows if row.get("key_note") == "alice")
    billed = (row["requests"], row["prompt_tokens"], row["output_tokens"])
    runs = completed[first_run:]
    counted = (len(runs), sum(r[1] for r in runs), sum(r[2] for r in runs))
    want(billed == counted, "billed", billed, "but the engines have counted", counted)
    return f"the bill equals the engines' counts: {counted[0]} requests, {counted[1]} and {counted[2]} tokens"


def follow_the_page() -> str:
    first_key = (OPERATOR_FILES / "kvca-setup/client.key").read_text().strip()
    key = run(blocks_under("Create or revoke")[0]).strip()
    caller, first_run = Client(key, str(OPERATOR_FILES / "tls.crt")), len(completed)
    caller.chat(new_mark(), stream=False)
    trial = blocks_under("Other ways", Path("docs/production.md").read_text())[0]
    with Load(caller) as load:
        renew(trial + "cp tls.crt authority.crt", caller)
        real = "cp real.crt tls.crt; cp real.key tls.key; cp root.crt authority.crt"
        renew(real, caller)
        run("".join(blocks_under("Back up a node") + blocks_under("Add a node")))
        await_nodes()
        run_canary()
        run(blocks_under("Back up a node")[0])
        revoke_first_key()
        want(is_refused_everywhere(first_key), "the revoked key works")
        replace_host()
        await_nodes()
        want(is_refused_everywhere(first_key), "the backup has brought the key back")
        status = ssh(NODES[1], f"kvca status --config {SETTINGS}")
        want("2 backends, 3 nodes" in status.partition("\n")[0], status)
    return f"{load.verdict()}; {check_bill(first_run)}"
