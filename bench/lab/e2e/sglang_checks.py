"""Part I: real SGLang behind KVCA, alone, with two ranks, and as a prefill and decode pair."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from engines import SGLANG_MODEL, await_sglang, launch_sglang
from harness.checks import Admin, Checks, metric, run_part, until, want
from harness.nodes import start_cluster
from harness.processes import HOST, PORTS, Testbed
from sglang_apis import (
    CHAT,
    COMPLETIONS,
    FORMS,
    GENERATE,
    PATHS,
    RESPONSES,
    ask,
    make_body,
    new_text,
    post,
)
from stub_engine import WAIT_SECONDS, connect

API_KEY, ADMIN_KEY = "key-for-inference", "key-for-control"
PAGE_TOKENS = 64
# An odd number, so that the engine's own round robin sends each follow-up to the other rank.
CONVERSATIONS = 5
TURNS = 3
MIN_CACHED_SHARE = 0.95
CHECK_SECONDS = 300
EVENTS = "--events *=auto --token-budget 250ms"  # a busy machine tokenizes slowly
TWO_RANKS = {"SGLANG_CPU_OMP_THREADS_BIND": "0|1"}


@dataclass
class Gateway:
    """A node's ports for clients and for operators, and its admin API."""

    port: int
    trusted: int
    admin: Admin

    def backend(self, port: int) -> dict[str, object]:
        """Return the status of the engine at a port."""
        return dict(self.admin.backend(f"{HOST}:{port}"))

    def want_all_well(self) -> None:
        """Raise AssertionError if an engine is blamed, or load stays booked."""
        for b in self.admin.status()["backends"]:
            want(b["breaker"] == "closed" and not b.get("reason"), b)
        self.admin.settled()


@contextmanager
def gateway(bed: Testbed, engines: list[int], flags: str = "") -> Iterator[Gateway]:
    """Run a node that is told only the engines' URLs and keys."""
    keys = {"api_key_file": API_KEY, "admin_key_file": ADMIN_KEY}
    for name, key in keys.items():
        (bed.scratch / name).write_text(key)
    files = {name: str(bed.scratch / name) for name in keys}
    backends = [{"url": f"http://{HOST}:{port}", **files} for port in engines]
    config, trusted = bed.scratch / "kvca.yaml", next(PORTS)
    config.write_text(json.dumps({"backend": backends}))
    flags += f" --config {config} --trusted-listen {HOST}:{trusted}"
    with ExitStack() as cleanup:
        [node] = start_cluster(replace(bed, cleanup=cleanup), [], [flags])

        def ready() -> bool:
            listed = node.admin.status()["backends"]
            return [b["health"] for b in listed] == ["healthy"] * len(engines)

        def subscribed() -> bool:
            sources = node.admin.status()["index"]["sources"]
            return sum(s["state"] == "live" for s in sources) == 2  # one for each rank

        until(ready, WAIT_SECONDS, "the engines are not healthy", 0.2)
        if EVENTS in flags:
            until(subscribed, WAIT_SECONDS, "no events are followed", 0.2)
        yield Gateway(node.port, trusted, node.admin)


def cached_share(port: int, path: str) -> float:
    """Hold conversations. Return the share of the turn before that follow-ups found cached."""
    conversations = [[new_text(120)] for _ in range(CONVERSATIONS)]
    prompts = [0] * CONVERSATIONS
    cached = possible = 0
    for turn in range(TURNS):
        for i, turns in enumerate(conversations):
            answer = ask(port, path, turns, stream=(turn + i) % 2 == 1)
            pages = prompts[i] // PAGE_TOKENS * PAGE_TOKENS
            possible += pages
            cached += min(answer.cached(), pages)
            prompts[i] = answer.prompt()
            turns += [new_text(5), new_text(30)]
    return cached / possible


def computed_by_rank(engine: int) -> list[float]:
    """Return the prompt tokens that each of two ranks has computed."""
    url, name = f"http://{HOST}:{engine}", "sglang:realtime_tokens_total"
    return [metric(url, name, mode="prefill_compute", dp_rank=r) for r in (0, 1)]


def check_ranks(bed: Testbed, engines: list[int], flags: str) -> str:
    """Follow-ups reach their rank of the first engine, and new work reaches both."""
    before = computed_by_rank(engines[0])
    with gateway(bed, engines, flags) as node:
        shares = {path: cached_share(node.port, path) for path in PATHS}
        want(node.admin.metric("kvca_index_distrusted_total") == 0, "distrusted")
        node.want_all_well()
    work = [a - b for a, b in zip(computed_by_rank(engines[0]), before, strict=True)]
    figure = ", ".join(f"{path} {share:.2f}" for path, share in shares.items())
    figure += (
        f" of the possible; the ranks computed {work[0]:.0f} and {work[1]:.0f} tokens"
    )
    want(min(shares.values()) >= MIN_CACHED_SHARE, figure)
    want(min(work) > sum(work) / 3, figure)
    return figure


def check_ranks_without_gateway(engine: int) -> str:
    """Show that the engine alone misses the mark, so that check_ranks can fail."""
    share = cached_share(engine, CHAT)
    want(share < MIN_CACHED_SHARE, share)
    return f"{share:.2f} of the possible"


def check_apis(bed: Testbed, engines: list[int]) -> str:
    """Each API answers, also for the model "default" and for none."""
    with gateway(bed, engines) as node:
        for path, stream in FORMS:
            ask(node.port, path, [new_text(20)], stream)
        for path in PATHS:
            body = make_body(path, [new_text(20)], stream=False)
            body.pop("model", None)
            for model in ({}, {"model": "default"}):
                answer = post(node.port, path, body | model)
                want(answer.succeeded(), path, model, answer.text)
        node.want_all_well()
    return f'{len(FORMS)} of {len(FORMS)}, whole and streamed; "default" and no model on each'


def check_mistakes(bed: Testbed, engines: list[int]) -> str:
    """A client's mistake reaches it in the engine's words, and no engine is blamed."""
    with gateway(bed, engines) as node:
        for path, stream in FORMS * 3:
            body = make_body(path, [new_text(5000)], stream)
            answer = post(node.port, path, body)
            words = "length" in answer.text or "maximum" in answer.text
            want(answer.status < 500 and words, path, answer.status, answer.text[-400:])
        for _ in range(8):
            body = make_body(RESPONSES, [new_text(20)], stream=True) | {"top_p": 7}
            answer = post(node.port, RESPONSES, body)
            want("top_p must" in answer.text, answer.status, answer.text[-400:])
        node.want_all_well()
    return f"{3 * len(FORMS)} prompts too long, 8 with top_p 7; no breaker open"


def check_events(bed: Testbed, engine: int) -> str:
    """The index predicts what the engine reports, and several choices do not unsettle it."""
    with gateway(bed, [engine], EVENTS) as node:
        cached_share(node.port, CHAT)
        predicted = node.admin.metric("kvca_index_predicted_tokens_total")
        reported = node.admin.metric("kvca_index_reported_tokens_total")
        want(reported > 0 and predicted == reported, predicted, "against", reported)
        for _ in range(30):
            body = make_body(COMPLETIONS, [new_text(60)], stream=False)
            for several in ({"n": 2}, {"prompt": [new_text(60), new_text(60)]}):
                answer = post(node.port, COMPLETIONS, body | several)
                want(answer.succeeded(), answer.text)
        want(node.admin.metric("kvca_index_distrusted_total") == 0, "distrusted")
    return f"{predicted:.0f} of {reported:.0f} cached tokens predicted; trusted after 60 requests for several answers"


@contextmanager
def full_queue(engine: int) -> Iterator[None]:
    """Keep one request running and one waiting, at an engine that takes no more."""
    headers = {"Content-Type": "application/json", "Authorization": f"Bearer {API_KEY}"}
    body = json.dumps(make_body(GENERATE, ["Hi"], stream=True, tokens=4000))
    short = make_body(GENERATE, ["Hi"], stream=False)
    with closing(connect(engine)) as running, closing(connect(engine)) as waiting:
        running.request("POST", GENERATE, body, headers)
        stream = running.getresponse()
        stream.readline()
        waiting.request("POST", GENERATE, body, headers)
        url = f"http://{HOST}:{engine}"
        until(lambda: metric(url, "sglang:num_queue_reqs"), 60, "none waits", 0.2)
        want(post(engine, GENERATE, short, API_KEY).status == 503, "it is not full")
        yield


def check_full_queue(bed: Testbed, full: int, free: int) -> str:
    """Each refusal moves on to the free engine. Without one, the client can tell."""
    for path, stream in FORMS:
        # A new node does not know yet that the engine is full, and tries both in turn.
        with gateway(bed, [full, free], "--policy round-robin") as node:
            with full_queue(full):
                for _ in range(2):
                    ask(node.port, path, [new_text(20)], stream)
            want(node.admin.metric("kvca_retries_total") > 0, path, "met no refusal")
            node.want_all_well()
    with gateway(bed, [full]) as node, full_queue(full):
        answer = post(node.port, RESPONSES, make_body(RESPONSES, ["Hi"], False))
        want(answer.status == 503, answer.status, answer.text)
    return f"{len(FORMS)} of {len(FORMS)} forms moved on; alone, the 400 of {RESPONSES} is a 503"


def check_control(bed: Testbed, engine: int) -> str:
    """Control requests carry the admin key, and all others the key for inference."""
    want(post(engine, "/flush_cache", {}, API_KEY).status == 401, "no key is needed")
    weights = {"model_path": str(bed.tools / "sglang/model")}
    commands: dict[str, dict[str, object]] = {
        "/pause_generation": {},
        "/continue_generation": {},
        "/flush_cache?timeout=60": {},
        "/update_weights_from_disk": dict(weights),
    }
    with gateway(bed, [engine]) as node:
        turns = [new_text(120)]
        ask(node.port, CHAT, turns)
        want(ask(node.port, CHAT, turns).cached() > 0, "nothing is cached")
        for path, body in commands.items():
            answer = post(node.trusted, path, body)
            want(answer.status == 200, path, answer.status, answer.text)
        want(post(node.port, "/flush_cache", {}).status == 403, "a client may flush")
        want(ask(node.port, CHAT, turns).cached() == 0, "the cache was kept")
    return "pause, continue, flush and new weights; the cache is empty afterwards"


def check_bootstrap_port(bed: Testbed, pair: list[int], port: int) -> str:
    """The roles and the bootstrap port are read from the engines."""
    with gateway(bed, pair) as node:
        prefill, decode = (node.backend(engine) for engine in pair)
        seen = (prefill["role"], decode["role"], prefill["bootstrap_port"])
        want(seen == ("prefill", "decode", port), seen)
    return f"prefill at {port}, decode"


def event_flags() -> list[str]:
    """Return the flags that publish KV events. Each of two ranks takes a port of its own."""
    events, _, replay, _ = (f"tcp://*:{next(PORTS)}" for _ in range(4))
    config = {"publisher": "zmq", "endpoint": events, "replay_endpoint": replay}
    return ["--kv-events-config", json.dumps(config)]


def start_plain(bed: Testbed) -> list[int]:
    """Start an engine with keys and a short queue, and one with two ranks."""
    small = f"""--api-key {API_KEY} --admin-api-key {ADMIN_KEY}
        --max-running-requests 1 --max-queued-requests 1""".split()
    servers = dict(
        [
            launch_sglang(bed, "0-1", *small),
            launch_sglang(bed, "0-1", "--dp-size", "2", *event_flags(), **TWO_RANKS),
        ]
    )
    await_sglang(servers)
    return list(servers)


def start_pair(bed: Testbed, bootstrap_port: int) -> list[int]:
    """Start a prefill engine with two ranks, and a decode engine."""
    standins = str(Path(__file__).resolve().with_name("standins"))
    prefill = (
        f"""--disaggregation-mode prefill --dp-size 2
        --disaggregation-bootstrap-port {bootstrap_port}""".split()
        + event_flags()
    )
    decode = """--disaggregation-mode decode
        --disaggregation-decode-retraction-backup cpu_tensor""".split()
    servers = dict(
        [
            launch_sglang(bed, "0-1", *prefill, PYTHONPATH=standins, **TWO_RANKS),
            launch_sglang(bed, "0-1", *decode, PYTHONPATH=standins),
        ]
    )
    await_sglang(servers)
    return list(servers)


def run_plain(bed: Testbed, checks: Checks, small: int, ranks: int) -> None:
    """Run the checks of engines without a role."""
    run = partial(checks.run, seconds=CHECK_SECONDS)
    run("five APIs", check_apis, bed, [small])
    run("clients' mistakes", check_mistakes, bed, [small])
    run("a full queue", check_full_queue, bed, small, ranks)
    run("control requests with an admin key", check_control, bed, small)
    run("KV events", check_events, bed, ranks)
    run("two ranks without KVCA", check_ranks_without_gateway, ranks)
    run("two ranks", check_ranks, bed, [ranks], "")
    run("two ranks with KV events", check_ranks, bed, [ranks], EVENTS)


def run_pair(bed: Testbed, checks: Checks, pair: list[int], port: int) -> None:
    """Run the checks of a prefill and a decode engine."""
    run = partial(checks.run, seconds=CHECK_SECONDS)
    run("a pair: roles and bootstrap port", check_bootstrap_port, bed, pair, port)
    run("a pair: five APIs", check_apis, bed, pair)
    run("a pair: clients' mistakes", check_mistakes, bed, pair)
    run("a pair: two prefill ranks", check_ranks, bed, pair, "")
    run("a pair: two prefill ranks with KV events", check_ranks, bed, pair, EVENTS)


def main(bed: Testbed, checks: Checks) -> None:
    """Run all checks. Two engines run at a time, which takes 8 GB of memory."""
    bed.model = SGLANG_MODEL
    with ExitStack() as cleanup:
        run_plain(bed, checks, *start_plain(replace(bed, cleanup=cleanup)))
    bootstrap_port = next(PORTS)
    run_pair(bed, checks, start_pair(bed, bootstrap_port), bootstrap_port)


if __name__ == "__main__":
    run_part(main)
