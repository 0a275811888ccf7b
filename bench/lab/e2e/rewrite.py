"""The checks of part H for Envoy 1.38, whose routes rewrite the path after the picker's answer."""

import json
import secrets
from pathlib import Path

from harness.checks import want
from harness.nodes import Node
from stub_engine import DONE, TOKEN, call

CHAT = "/v1/chat/completions"
MESSAGES = {"messages": [{"role": "user", "content": "Hello"}]}
# Each API's path, and what its body needs beside the model.
APIS: dict[str, dict[str, object]] = {
    CHAT: {**MESSAGES},
    "/v1/completions": {"prompt": "Hello"},
    "/v1/responses": {"input": "Hello"},
    "/v1/responses/compact": {"input": "Hello"},
    "/v1/responses/resp_1/cancel": {},
    "/v1/messages": {**MESSAGES},
    "/v1/messages/count_tokens": {**MESSAGES},
    "/v1/embeddings": {"input": "Hello"},
    "/v1/rerank": {},
    "/v1/score": {},
    "/v1/audio/speech": {},
    "/v1/images/generations": {},
    "/tokenize": {},
    "/detokenize": {},
    "/api/chat": {**MESSAGES},
    "/api/generate": {"prompt": "Hello"},
    "/generate": {"inputs": "Hello"},
    "/completion": {"prompt": "Hello"},
    "/inference/v1/generate": {"token_ids": [1]},
}
OWN_PATHS = ("/v1/models", "/api/tags", "/health")  # the picker answers these
# The prefixes of three ways to write such a route, and of one that gives up after 0.2 s.
PER_API, WHOLE, REGEX, IMPATIENT = "/kserve/m", "/team-a/m", "/istio/m", "/impatient/m"
CATCH_ALL = "- match: {prefix: /}"


def route(prefix: str, **rewrite: object) -> str:
    """Return a route to the engines as a line of YAML."""
    action = {"cluster": "engines", "timeout": "0s"} | rewrite
    return "- " + json.dumps({"match": {"prefix": prefix}, "route": action})


def write_config(shipped: Path, folder: Path) -> Path:
    """Write the shipped configuration with the rewriting routes before its own."""
    paths = sorted([*APIS, *OWN_PATHS], reverse=True)  # a longer one before its prefix
    routes = [route(PER_API + path, prefix_rewrite=path) for path in paths]
    routes.append(route(WHOLE + "/", prefix_rewrite="/"))
    regex = {"pattern": {"regex": f"^{REGEX}(/?)(.*)"}, "substitution": r"/\2"}
    routes.append(route(REGEX, regex_rewrite=regex))
    routes.append(route(IMPATIENT + "/", prefix_rewrite="/", timeout="0.2s"))
    before, after = shipped.read_text().split(CATCH_ALL)
    indent = before[before.rindex("\n") :]
    config = folder / "rewriting.yaml"
    config.write_text(before + indent.join([*routes, CATCH_ALL]) + after)
    return config


def all_apis(port: int, prefix: str) -> str:
    """Check that each API reaches an engine without the prefix, and with its query."""
    for path, body in APIS.items():
        status, answer = call(
            port, "POST", f"{prefix}{path}?a=1", body | {"model": "m"}
        )
        want(status == 200, path, status, answer)
        want(json.loads(answer)["path"] == path + "?a=1", path, answer)
    for path in OWN_PATHS:
        status, answer = call(port, "GET", prefix + path)
        want(status == 200, path, status, answer)
    streamed = MESSAGES | {"model": "m", "stream": True}
    _, answer = call(port, "POST", prefix + CHAT, streamed)
    want(answer == TOKEN + DONE, answer)
    return f"{len(APIS)} APIs, {len(OWN_PATHS)} of the picker's own, and a stream"


def route_timeouts(port: int, node: Node) -> str:
    """Check that Envoy's own timeouts are not held against the engines."""
    for _ in range(12):
        body = {"model": "m", "prompt": secrets.token_hex(500), "slow": True}
        status, answer = call(port, "POST", IMPATIENT + "/v1/completions", body)
        want(status == 504, status, answer)
    want("breaker opened" not in node.log.read_text(), "a breaker opened")
    return "12 got Envoy's 504; no breaker opened"
