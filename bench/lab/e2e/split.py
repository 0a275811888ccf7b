"""Part F: requests split between real vLLM engines by NIXL, pull and push, and by Mooncake over TCP, behind two nodes.

One engine first answers all conversations alone, with greedy sampling. Its cache is then emptied, and every answer that comes
through the gateway must be the same text."""

import argparse
import collections
import concurrent.futures
import json
import os
import random
import signal
import sys
import time

import httpx2 as httpx

from harness.checks import Checks, fetch, metric, until, want
from harness.nodes import Node
from harness.processes import Process, ports

MODEL = "tiny-qwen3"
CHAT = "/v1/chat/completions"
TOKENS = "/inference/v1/generate"
ROLLOUTS = 50
CONVERSATIONS, TURNS, ANSWER_TOKENS, CLIENTS = 50, 3, 12, 8
WORDS = "river stone cloud iron maple seven north glass tiger bread violin winter harbor copper lantern meadow".split()
CONNECTORS = {
    "pull": {"kv_connector": "NixlConnector"},
    "push": {"kv_connector": "NixlPushConnector"},
    "mooncake": {
        "kv_connector": "MooncakeConnector",
        "kv_connector_module_path": "mooncake_on_cpu",
        "kv_connector_extra_config": {"mooncake_protocol": "tcp"},
    },
}

client = httpx.Client(timeout=60, trust_env=False, limits=httpx.Limits(keepalive_expiry=1))

# Answer.text is what came before the error, if there is one. Answer.prefill is None unless the request was split.
Answer = collections.namedtuple("Answer", "text error decode prefill")
Turn = collections.namedtuple("Turn", "body text")


class Engine(Process):
    """A vLLM engine with a KV connector. side_channel is NIXL's port of that name, or Mooncake's bootstrap port."""

    def __init__(self, args, name, role, connector):
        super().__init__(args.work, name)
        port, self.side_channel = ports(2)
        self.role, self.url = role, f"http://127.0.0.1:{port}"
        transfer = {**connector, "kv_role": "kv_producer" if role == "prefill" else "kv_consumer", "kv_buffer_device": "cpu"}
        # With 16 bits, rounding depends on what else is in a batch, and that alone would change answers.
        self.start(
            [*args.vllm, str(port), "--dtype", "float32", "--kv-transfer-config", json.dumps(transfer)],
            WEIGHTS="safetensors", UCX_TLS="tcp,self", UCX_NET_DEVICES="lo", GLOO_SOCKET_IFNAME="lo",
            VLLM_NIXL_SIDE_CHANNEL_HOST="127.0.0.1", VLLM_NIXL_SIDE_CHANNEL_PORT=str(self.side_channel),
            VLLM_MOONCAKE_BOOTSTRAP_PORT=str(self.side_channel), PYTHONPATH=os.path.dirname(os.path.abspath(__file__)),
        )

    def answers(self):
        want(self.child.poll() is None, self.name, "has ended: see", self.log)
        try:
            return fetch(self.url + "/health") is not None
        except OSError:
            return False

    def empty_cache(self):
        """The engine refuses this while it holds blocks for a request, which a lost lease makes it do for 30 s."""
        until(lambda: client.post(self.url + "/reset_prefix_cache").json()["success"], 10, f"{self.name} holds blocks", pause=0.2)


class SplitCluster:
    """A prefill engine, decode engines, and two nodes that split every request."""

    def __init__(self, args, mode, decoders):
        connector = CONNECTORS[mode]
        self.args, self.mode, self.nodes = args, mode, []
        self.prefill = Engine(args, f"{mode}-p", "prefill", connector)
        self.decoders = [Engine(args, f"{mode}-d{i}", "decode", connector) for i in range(decoders)]
        self.engines = [self.prefill, *self.decoders]

    def wait(self):
        took, _ = until(lambda: all(e.answers() for e in self.engines), 400, "an engine does not answer", pause=0.5)
        return f"{len(self.engines)} engines after {took:.0f} s"

    def entry(self, engine: Engine) -> dict[str, object]:
        """The engine in a node's configuration. This version of vLLM has no metrics by which a node could detect Mooncake."""
        mooncake = {"kv_transfer": "mooncake", "bootstrap_port": engine.side_channel} if self.mode == "mooncake" else {}
        return {"id": engine.name, "url": engine.url, "role": engine.role, **mooncake}

    def start_nodes(self):
        config = os.path.join(self.args.work, self.mode + ".yaml")
        with open(config, "w") as f:
            json.dump({"backend": [self.entry(e) for e in self.engines]}, f)
        self.nodes = [Node(self.args.work, f"{self.mode}-n{i}", self.args.kvca) for i in range(2)]
        self.nodes[0].run("--config", config, "--split", "always").ready()
        self.nodes[1].run("--config", config, "--split", "always", self.nodes[0].join_flag()).ready()
        hello = chat([{"role": "user", "content": "Hello"}])
        took, _ = until(lambda: all(ask(n.base, hello).prefill for n in self.nodes), 20, "a node does not split", pause=0.5)
        return f"after {took:.1f} s"

    def empty_caches(self):
        for engine in self.engines:
            engine.empty_cache()

    def decoder_tokens(self):
        """The decode engines' prompt tokens so far, by where their KV cache came from."""
        return collections.Counter({
            source: int(sum(metric(e.url, "vllm:prompt_tokens_by_source_total", source=source) for e in self.decoders))
            for source in ("external_kv_transfer", "local_cache_hit", "local_compute")
        })

    def splits(self) -> int:
        """The successful splits so far. Headers don't show all: a stream's keep-alive sends them before the engines are known."""
        return int(sum(node.admin.metric("kvca_splits_total", result="ok") for node in self.nodes))

    def play(self, script, results):
        """Holds the conversations, each turn at the other node, and appends (turn, answer) to results as they come."""

        def converse(i):
            for k, turn in enumerate(script[i]):
                results.append((turn, ask(self.nodes[(i + k) % 2].base, turn.body)))

        side_by_side(converse, range(len(script)))
        return results

    def settled(self):
        return "; ".join(node.admin.settled() for node in self.nodes)

    def end(self):
        side_by_side(Process.end, self.nodes + self.engines)


def side_by_side(work, items):
    pool = concurrent.futures.ThreadPoolExecutor(CLIENTS)
    try:
        return list(pool.map(work, items))
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def prose(rng, words):
    return " ".join(rng.choices(WORDS, k=words))


def chat(messages, **more):
    return {"model": MODEL, "messages": list(messages), "temperature": 0, "max_tokens": ANSWER_TOKENS, **more}


def ask(base, body):
    """Sends a chat, or a rollout if the body has token_ids. A rollout's text is its token ids, each with a space behind it."""
    text, error, headers = "", "the answer has no end", {}
    deadline = time.monotonic() + 60  # the gateway's keep-alives would put off a read timeout for ever
    try:
        with client.stream("POST", base + (TOKENS if "token_ids" in body else CHAT), json=body) as response:
            headers = response.headers
            for line in lines_of(response):
                want(time.monotonic() < deadline, "no whole answer within 60 s")
                if line in (b"", b"data: [DONE]") or line.startswith(b":"):
                    continue
                part = json.loads(line.removeprefix(b"data: "))
                want(not part.get("kv_transfer_params"), "transfer parameters reached the client:", part)
                if "error" in part:
                    error = f"{response.status_code}: {part['error']}"
                    break
                for choice in part["choices"]:
                    if "token_ids" in body:
                        text += "".join(f"{token} " for token in choice["token_ids"] or [])
                    else:
                        text += choice.get("message", choice.get("delta")).get("content") or ""
                    if choice["finish_reason"] in ("length", "stop"):
                        error = None
    except httpx.TransportError as fault:
        error = repr(fault)
    return Answer(text, error, headers.get("x-kvca-backend"), headers.get("x-kvca-prefill-backend"))


def lines_of(response):
    """Unlike iter_lines, this does not split at the Unicode line separators that random tokens contain."""
    rest = b""
    for data in response.iter_bytes():
        *lines, rest = (rest + data).split(b"\n")
        yield from lines
    yield rest


def write_script(engine, script):
    """Fills script with conversations and one engine's answers. All prompts end in the same 40 words, so answers can differ only by
    blocks that a decode engine fetches."""
    ending = prose(random.Random("ending"), 40)

    def converse(i):
        rng, turns = random.Random(i), []
        messages = [{"role": "system", "content": prose(random.Random(f"system {i % 5}"), 70)}]
        for k in range(TURNS):
            messages.append({"role": "user", "content": f"{prose(rng, rng.randrange(20, 80 if k else 400))} {ending}"})
            body = chat(messages, stream=i % 2 == 0)
            answer = ask(engine.url, body)
            want(not answer.error, answer)
            turns.append(Turn(body, answer.text))
            messages.append({"role": "assistant", "content": answer.text})
        return turns

    script += side_by_side(converse, range(CONVERSATIONS))
    texts = [turn.text for turns in script for turn in turns]
    want(len(set(texts)) >= 0.95 * len(texts), "only", len(set(texts)), "different answers: equal answers would prove little")
    return f"{len(script)} conversations of {TURNS} turns, half of them streamed; {len(set(texts))} different answers of {len(texts)}"


def write_rollouts(engine: Engine, rollouts: list[list[Turn]]) -> str:
    """Fills rollouts with one engine's answers to token ids, each prompt streamed and not. As in write_script, all prompts end alike."""
    ending = random.Random("ending").choices(range(1000, 50000), k=40)

    def roll_out(i: int) -> list[list[Turn]]:
        rng = random.Random(i)
        tokens = rng.choices(range(1000, 50000), k=rng.randrange(100, 400)) + ending
        sampling = {"temperature": 0, "max_tokens": ANSWER_TOKENS, "min_tokens": 4, "logprobs": 1, "stop_token_ids": [7]}
        body = {"model": MODEL, "token_ids": tokens, "sampling_params": sampling}
        answer = ask(engine.url, body)
        want(not answer.error, answer)
        # The salt keeps the second request from finding the first one's blocks on the decode engine.
        return [[Turn(body, answer.text)], [Turn({**body, "stream": True, "cache_salt": "streamed"}, answer.text)]]

    for both in side_by_side(roll_out, range(ROLLOUTS)):
        rollouts += both
    different = len({turns[0].text for turns in rollouts})
    want(different >= 0.95 * ROLLOUTS, "only", different, "different answers: equal answers would prove little")
    return f"{ROLLOUTS} prompts, each to be streamed and not; {different} different answers"


def want_right(results):
    """A whole answer must be the single engine's, and one that broke off a beginning of it."""
    wrong = [(turn.text, a) for turn, a in results if not (turn.text.startswith(a.text) if a.error else turn.text == a.text)]
    want(not wrong, len(wrong), "wrong answers, such as", wrong[:1])


def undisturbed(fleet, script):
    fleet.empty_caches()
    before, splits_before = fleet.decoder_tokens(), fleet.splits()
    results = fleet.play(script, [])
    want_right(results)
    failed = [a for _, a in results if a.error]
    want(not failed, len(failed), "answers failed, such as", failed[:1])
    splits = fleet.splits() - splits_before
    want(splits == len(results), splits, "of", len(results), "answers were split")
    tokens = fleet.decoder_tokens() - before
    want(tokens["local_compute"] == 0 and tokens["external_kv_transfer"] > 0, "the decode engines' prompt tokens:", tokens)
    fleet.empty_caches()
    return (
        f"{len(results)} answers, all split and equal; decode engines fetched {tokens['external_kv_transfer']} prompt tokens, "
        f"had {tokens['local_cache_hit']} and computed 0; no block is held afterwards"
    )


def other_endpoints(fleet):
    text, seen = prose(random.Random("endpoints"), 300), []
    for path, body, text_of in (
        ("/v1/completions", {"prompt": text, "max_tokens": ANSWER_TOKENS, "min_tokens": 4}, lambda a: a["choices"][0]["text"]),
        ("/v1/responses", {"input": text, "max_output_tokens": ANSWER_TOKENS}, lambda a: a["output"][0]["content"][0]["text"]),
        ("/v1/messages", chat([{"role": "user", "content": text}]), lambda a: a["content"][0]["text"]),
    ):
        body = {"model": MODEL, "temperature": 0, **body}
        alone = client.post(fleet.decoders[0].url + path, json=body).raise_for_status().json()
        fleet.empty_caches()
        before = fleet.decoder_tokens()
        answer = client.post(fleet.nodes[0].base + path, json=body).raise_for_status().json()
        tokens = fleet.decoder_tokens() - before
        want(text_of(answer) == text_of(alone) and not answer.get("kv_transfer_params"), path, answer, "alone:", alone)
        want(tokens["local_compute"] == 0, path, tokens)
        seen.append(f"{path}: equal, {tokens['external_kv_transfer']} tokens fetched")
    return "; ".join(seen)


def client_parameters(fleet, turn):
    """These parameters would end the engine that gets them. A request for two answers is not split, so both ways are tried."""
    statuses = []
    for more in ({}, {"n": 2, "temperature": 1}):
        body = {**turn.body, **more, "stream": False, "kv_transfer_params": {"do_remote_prefill": True}}
        statuses.append(client.post(fleet.nodes[0].base + CHAT, json=body).status_code)
    want(max(statuses) < 500, "statuses", statuses)
    want(all(ask(e.url, turn.body).text == turn.text for e in fleet.engines), "an engine no longer answers as before")
    return f"statuses {statuses}; every engine answers as before"


def killed(fleet, script):
    """Kills a decode engine after a quarter of the turns and the prefill engine after half, each while it has requests."""
    fleet.empty_caches()
    results, turns, victim = [], CONVERSATIONS * TURNS, fleet.decoders[0]
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        playing = pool.submit(fleet.play, script, results)
        for engine, after in ((victim, turns // 4), (fleet.prefill, turns // 2)):
            until(lambda: len(results) >= after and fleet.nodes[0].admin.backend(engine.name)["active"], 60, f"{engine.name} has no work")
            engine.kill()
        playing.result()
    want_right(results)
    broken = [a for _, a in results if a.error]
    want(len(broken) <= CLIENTS and all(a.decode == victim.name for a in broken), "errors that a retry would have avoided:", broken)
    split = sum(1 for _, a in results if a.prefill and not a.error)
    # A bad transfer would stay in the cache of the engine that is left.
    again = fleet.play([conversation[-1:] for conversation in script], [])
    want_right(again)
    want(not any(a.error for _, a in again), "errors after the kills")
    return (
        f"0 wrong of {len(results)}: {split} split, {len(results) - split - len(broken)} by a decode engine alone, "
        f"{len(broken)} broke off with the killed engine; then {len(again)} last turns again, all equal"
    )


def killed_under_rollouts(fleet: SplitCluster, rollouts: list[list[Turn]]) -> str:
    """Kills the prefill engine after a third of the rollouts, while it has requests."""
    fleet.empty_caches()
    results: list[tuple[Turn, Answer]] = []
    admin = fleet.nodes[0].admin
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        playing = pool.submit(fleet.play, rollouts, results)
        until(lambda: len(results) >= len(rollouts) // 3 and admin.backend(fleet.prefill.name)["active"], 120, "the prefill engine has no work")
        fleet.prefill.kill()
        playing.result()
    want_right(results)
    failed = [a for _, a in results if a.error]
    want(not failed, len(failed), "requests failed, such as", failed[:1])
    split = sum(1 for _, a in results if a.prefill)
    return f"0 failed and 0 wrong of {len(results)}: {split} split, {len(results) - split} by a decode engine alone"


def killed_between_legs(fleet, turn):
    """Kills the prefill engine while the decode engine waits for its blocks. Stopping each in turn makes that moment last."""
    fleet.empty_caches()
    node, decoder = fleet.nodes[0], fleet.decoders[0]
    legs = node.admin.metric("kvca_prefill_leg_seconds_count")
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        os.killpg(decoder.group(), signal.SIGSTOP)
        try:
            asking = pool.submit(ask, node.base, turn.body)
            until(lambda: node.admin.metric("kvca_prefill_leg_seconds_count") > legs, 10, "no prefill leg has ended")
            os.killpg(fleet.prefill.group(), signal.SIGSTOP)
        finally:
            os.killpg(decoder.group(), signal.SIGCONT)
        time.sleep(1.5)  # for the decode engine to ask for the blocks
        fleet.prefill.kill()
        took, _ = until(asking.done, 30, "the request hangs")
    answer = asking.result()
    want(answer.text == turn.text and not answer.error and not answer.prefill, answer)
    return f"the decode engine alone gave the same answer, {took:.1f} s after the kill"


def check_fleet(checks, fleet, script, rollouts):
    def passes(name, check, *args, seconds=180):
        before = checks.failed
        checks.run(f"{fleet.mode}: {name}", check, *args, seconds=seconds)
        return checks.failed == before

    if not passes("the engines start", fleet.wait, seconds=420):
        return
    if not script and not passes("one engine answers alone", write_script, fleet.decoders[0], script):
        return
    if not rollouts and not passes("one engine answers token ids alone", write_rollouts, fleet.decoders[0], rollouts):
        return
    if not passes("both nodes split", fleet.start_nodes):
        return
    passes("split answers equal a single engine's", undisturbed, fleet, script)
    passes(f"split answers at {TOKENS} equal a single engine's", undisturbed, fleet, rollouts)
    passes("the other endpoints", other_endpoints, fleet)
    passes("a client's transfer parameters reach no engine", client_parameters, fleet, script[0][0])
    if len(fleet.decoders) > 1:
        passes("a decode and the prefill engine are killed", killed, fleet, script)
    elif fleet.mode == "push":
        passes("the prefill engine is killed between the legs", killed_between_legs, fleet, script[0][0])
    else:
        passes("the prefill engine is killed under rollouts", killed_under_rollouts, fleet, rollouts)
    passes("no load is left", fleet.settled)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("kvca", "work", "report"):
        parser.add_argument("--" + name, required=True)
    parser.add_argument("--mooncake", action="store_true", help="whether the engines have Mooncake's transfer engine")
    parser.add_argument("--vllm", nargs=argparse.REMAINDER, required=True, help="the command that starts an engine, without its port")
    args = parser.parse_args()
    checks, script, rollouts = Checks(args.report), [], []
    # Each fleet ends with the kill of its prefill engine, so each kind of kill needs its own.
    fleets = [("pull", 2), ("pull", 1), ("push", 1)] + [("mooncake", 1)] * args.mooncake
    for mode, decoders in fleets:
        fleet = SplitCluster(args, mode, decoders)
        try:
            check_fleet(checks, fleet, script, rollouts)
        finally:
            fleet.end()
    return checks.failed


if __name__ == "__main__":
    sys.exit(main())
