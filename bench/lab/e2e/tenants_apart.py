"""Part S: two tenants with nothing but keys, on real vLLM and real SGLang, behind a node and one that has joined it."""

import hashlib
import json
import os
import random
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from pathlib import Path

from engines import SGLANG_MODEL, await_sglang, launch_sglang
from harness.checks import Checks, metric, run_part, until, want
from harness.nodes import Node, start_cluster
from harness.processes import HOST, Testbed
from scripted_engines import Launcher
from sglang_apis import CHAT, GENERATE, PATHS, Answer, Body, make_body, new_text, post
from stub_engine import WAIT_SECONDS

TENANTS = ("legal", "sales")
TOKENS, BATCH = "/inference/v1/generate", "/v1/chat/completions/batch"
WORDS = 600
# A tenant's repeated prompt hits at least so many tokens.
MIN_HIT = 500

# Sends a request as a tenant, and returns the tokens that the engine found cached.
Probe = Callable[[Node, str, str, Body], int]


def start_nodes(bed: Testbed, url: str, *flags: str) -> list[Node]:
    """Start a node with the engine and the keys, and one that learns both. A tenant's key is its name."""
    keys, secret = bed.scratch / "keys.yaml", bed.scratch / "secret"
    tenants = [
        {"name": t, "keys": ["sha256:" + hashlib.sha256(t.encode()).hexdigest()]}
        for t in TENANTS
    ]
    keys.write_text(json.dumps({"tenants": tenants}))
    secret.write_text(os.urandom(32).hex())
    joined = f"--cluster-secret-file {secret}"
    source = f"{joined} --keys-file {keys} --backend {url} {' '.join(flags)}"
    nodes = start_cluster(bed, [], [source, joined])

    def serves(node: Node) -> bool:
        return (
            post(node.port, CHAT, make_body(CHAT, ["hi"], False), "legal").status == 200
        )

    for node in nodes:
        until(partial(serves, node), WAIT_SECONDS, "a node serves no tenant", 0.5)
    return nodes


def new_body(path: str, stream: bool) -> Body:
    """Return a request whose prompt no cache holds."""
    if path == TOKENS:
        ids = random.choices(range(1000, 9000), k=WORDS)
        return {"token_ids": ids, "sampling_params": {"max_tokens": 2}}
    if path == BATCH:
        chat = make_body(CHAT, [new_text(WORDS)], False)
        return {**chat, "messages": [chat["messages"]]}
    return make_body(path, [new_text(WORDS)], stream)


def answered(node: Node, tenant: str, path: str, body: Body) -> Answer:
    """Send a request as a tenant. Raise AssertionError unless it gets 200."""
    answer = post(node.port, path, body, tenant)
    want(answer.status == 200, path, answer.status, answer.text[-400:])
    return answer


def cached_by_answer(node: Node, tenant: str, path: str, body: Body) -> int:
    """A Probe that reads the answer's usage."""
    return answered(node, tenant, path, body).cached()


def cached_by_metrics(url: str, node: Node, tenant: str, path: str, body: Body) -> int:
    """A Probe that reads vLLM's counter, since not all its APIs report cached tokens."""

    def read(name: str) -> float:
        return float(metric(url, f"vllm:prefix_cache_{name}_total"))

    queries, hits = read("queries"), read("hits")
    answered(node, tenant, path, body)
    until(lambda: read("queries") > queries, WAIT_SECONDS, "no query is counted", 0.05)
    return int(read("hits") - hits)


def check_apart(nodes: list[Node], probe: Probe, path: str, stream: bool) -> str:
    """One tenant sends a prompt. The other finds none of it cached, and each finds its own through the other node."""
    source, joined = nodes
    body = new_body(path, stream)
    probe(source, "legal", path, body)
    stranger = probe(joined, "sales", path, body)
    own = [probe(joined, "legal", path, body), probe(source, "sales", path, body)]
    user = probe(source, "legal", path, {**body, "cache_salt": "a user"})
    figure = f"cached tokens: {stranger} for the other tenant, {user} for a user with a salt, {own} for their own"
    want(stranger == 0 and user == 0 and min(own) >= MIN_HIT, figure)
    return figure


def check_shared(bed: Testbed, url: str, probe: Probe) -> str:
    """Under --share-caches the same check sees the other tenant's prompt."""
    with ExitStack() as cleanup:
        own_bed = replace(bed, cleanup=cleanup)
        source, joined = start_nodes(own_bed, url, "--share-caches")
        body = new_body(CHAT, False)
        probe(source, "legal", CHAT, body)
        stranger = probe(joined, "sales", CHAT, body)
    want(stranger >= MIN_HIT, stranger)
    return f"{stranger} cached tokens for the other tenant"


def check_engine(
    bed: Testbed, checks: Checks, name: str, url: str, probe: Probe, paths: list[str]
) -> None:
    """Run the checks of one engine."""
    with ExitStack() as cleanup:
        nodes = start_nodes(replace(bed, cleanup=cleanup), url)
        for path in paths:
            for stream in (False, True) if path in PATHS else (False,):
                what = f"{name}: {path}{', streamed' if stream else ''}"
                checks.run(what, check_apart, nodes, probe, path, stream)
    checks.run(f"{name}: --share-caches", check_shared, bed, url, probe)


def main(bed: Testbed, checks: Checks) -> None:
    """Run one engine after the other. run.sh has installed the newest vLLM."""
    bed.model = SGLANG_MODEL
    here = Path(__file__).resolve().parent
    python, model = here / ".vllm-newest/bin/python", here / ".work/model"
    os.environ["SCRIPTED_STEP_SECONDS"] = "0"
    with closing(Launcher(str(python), str(here / ".work"), str(model))) as launcher:
        flags = f"""--model={model} --served-model-name={SGLANG_MODEL} --enable-prefix-caching
            --enable-prompt-tokens-details --enable-scale-out --block-size=32 --num-gpu-blocks-override=2000"""
        url = launcher.start("tenants", *flags.split()).url
        paths = [p for p in PATHS if p != GENERATE] + [TOKENS, BATCH]
        check_engine(bed, checks, "vLLM", url, partial(cached_by_metrics, url), paths)
    port, process = launch_sglang(bed, "0-1")
    await_sglang({port: process})
    url = f"http://{HOST}:{port}"
    check_engine(bed, checks, "SGLang", url, cached_by_answer, list(PATHS))


if __name__ == "__main__":
    run_part(main)
