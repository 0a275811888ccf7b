"""The requests that prime-rl and SkyRL send to their router, for part G.

They follow both trainers' sources of August 2026. The engines are stubs of vLLM with NIXL."""

import json
import threading
import uuid
from contextlib import closing, suppress
from http.server import ThreadingHTTPServer
from typing import Any

from harness.checks import until, want
from harness.processes import HOST, PORTS, Testbed
from stub_engine import WAIT_SECONDS, StubHandler, call, connect

TOKENS_PATH = "/inference/v1/generate"
SKYRL_PATH = "/skyrl/v1/generate"
SESSIONS = 8
TURNS = 3
ANSWER_TOKENS = 5
# prime-rl's start line, without addresses.
ROUTER_FLAGS = """--policy consistent_hash --request-id-headers x-session-id
    --worker-startup-timeout-secs 4200 --worker-startup-check-interval 1""".split()
SAMPLING: dict[str, dict[str, object]] = {
    "prime-rl": {"temperature": 1.0, "logprobs": 1, "stop_token_ids": [7]},
    "SkyRL": {"min_tokens": 1, "top_k": -1, "logprobs": 0, "stop": None, "n": 1},
}

Json = dict[str, Any]


class VLLMStub(ThreadingHTTPServer):
    """Serves the model m. Its answers name it, and the prefill engine of their prompt."""

    request_queue_size = 256

    def __init__(self, leases: dict[str, list[int]]) -> None:
        """Start it. leases has the prompts that the fleet's prefill engines hold."""
        super().__init__((HOST, next(PORTS)), VLLMHandler)
        self.url = f"http://{HOST}:{self.server_port}"
        self.leases = leases
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def generate(self, body: Json) -> Json:
        """Answer a whole request, a prefill leg or a decode leg."""
        sampling = body.get("sampling_params", body)
        prompt = body.get("token_ids", [])
        params = body.get("kv_transfer_params") or {}
        tokens = [1] * sampling.get("max_tokens", 1)
        choice = {"index": 0, "token_ids": tokens, "finish_reason": "length"}
        answer = {"choices": [choice], "engine": self.url, "sampling": sampling}
        if params.get("do_remote_decode") and len(tokens) == 1:
            lease = uuid.uuid4().hex
            self.leases[lease] = prompt
            answer["kv_transfer_params"] = {
                "do_remote_prefill": True,
                "do_remote_decode": False,
                "remote_request_id": lease,
                "remote_engine_id": "stub",
                "remote_host": HOST,
                "remote_port": self.server_port,
                "remote_block_ids": [[1]],
            }
        if params.get("do_remote_prefill"):
            answer["fetched"] = self.leases.pop(params["remote_request_id"]) == prompt
        return answer


class VLLMHandler(StubHandler):
    """The routes of a VLLMStub."""

    server: VLLMStub  # type: ignore[assignment]  # the inherited helpers use no server

    def do_GET(self) -> None:
        """Answer the health check and the list of models."""
        if self.path == "/v1/models":
            self.answer({"data": [{"id": "m", "owned_by": "vllm"}]})
        else:
            self.answer({}, 200 if self.path == "/health" else 404)

    def do_POST(self) -> None:
        """Answer any path as if it generated."""
        self.answer(self.server.generate(json.loads(self.read_body())))


def post(port: int, path: str, body: Json, session: str) -> Json:
    """Send a request of a session, and want an answer with status 200."""
    headers = {"Content-Type": "application/json", "X-Session-ID": session}
    with closing(connect(port)) as connection:
        connection.request("POST", path, json.dumps({"model": "m", **body}), headers)
        response = connection.getresponse()
        text = response.read()
    want(response.status == 200, path, response.status, text)
    answer: Json = json.loads(text)
    return answer


def roll_out(port: int, trainer: str, number: int, is_split: bool) -> None:
    """Play one episode, whose turns must stay on one engine."""
    session, engines = f"{trainer}-{number}", set()
    sampling = {**SAMPLING[trainer], "max_tokens": ANSWER_TOKENS}
    tokens = list(session.encode()) * 200
    for turn in range(TURNS):
        body = {"token_ids": tokens, "sampling_params": sampling, "cache_salt": "1"}
        answer = post(port, TOKENS_PATH, body, session)
        want(sampling.items() <= answer["sampling"].items(), "changed:", answer)
        want(answer.get("fetched", False) == is_split, "split:", is_split, answer)
        engines.add(answer["engine"])
        tokens = tokens + answer["choices"][0]["token_ids"] + [turn] * 100
    want(len(engines) == 1, session, "has moved between", engines)
    if trainer == "SkyRL":
        status, text = call(port, "POST", f"/finish_session?session_id={session}")
        want(status < 400, "/finish_session", status, text)


def send_other_requests(port: int) -> int:
    """Send what the trainers need beside rollouts. Return the number of requests."""
    scoring = {"max_tokens": 1, "temperature": 1.0, "prompt_logprobs": 1}
    chat = {"messages": [{"role": "user", "content": "Hi"}], "max_tokens": 5}
    requests = (
        (TOKENS_PATH, {"token_ids": [1, 2, 3], "sampling_params": scoring}),
        (SKYRL_PATH, {"token_ids": [1, 2, 3], "sampling_params": {"max_tokens": 5}}),
        ("/v1/chat/completions", chat),
        ("/v1/completions", {"prompt": [1, 2, 3], "max_tokens": 5}),
        ("/tokenize", {"prompt": "Hi", "add_special_tokens": True}),
        ("/detokenize", {"tokens": [1, 2, 3]}),
    )
    for path, body in requests:
        want("engine" in post(port, path, body, "other"), path, "has reached no engine")
    return len(requests)


def drive_trainers(bed: Testbed, command: list[object], is_split: bool) -> str:
    """Start a router with the trainers' flags, and send their requests. Only command depends on the router."""
    leases: dict[str, list[int]] = {}
    urls = [VLLMStub(leases).url for _ in range(3)]
    workers = ["--worker-urls", *urls]
    if is_split:
        workers = ["--vllm-pd-disaggregation", "--prefill", urls[0]]
        workers += ["--decode", urls[1], "--decode", urls[2]]
    port = next(PORTS)
    addresses = ["--host", HOST, "--port", port, "--prometheus-port", next(PORTS)]
    bed.start(*command, *ROUTER_FLAGS, *addresses, *workers, HF_HUB_OFFLINE="1")

    def is_healthy() -> bool:
        with suppress(OSError):
            return call(port, "GET", "/health")[0] == 200
        return False

    until(is_healthy, WAIT_SECONDS, "the router is not healthy", 0.2)
    for trainer in SAMPLING:
        for number in range(SESSIONS):
            roll_out(port, trainer, number, is_split)
    episodes, others = len(SAMPLING) * SESSIONS, send_other_requests(port)
    return f"{episodes} episodes of {TURNS} turns, each on one engine; {others} other requests"
