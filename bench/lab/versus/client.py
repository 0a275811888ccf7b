"""Sends one request and times its answer, for the clients of sessions and those of tenants."""

import json
import math
import re
import time
from contextlib import closing
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPResponse
from typing import Any

from harness.processes import HOST

SILENCE_SECONDS = 600  # after which a request fails, as with OpenAI's SDK
TOKEN = re.compile(rb'"content":"[^"]')
TAIL_BYTES = 2000  # enough of a stream's end for the event with its usage
CHAT_PATH = "/v1/chat/completions"


@dataclass
class Call:
    """One request. Its times are those of time.monotonic, and infinite until they have come."""

    answer_tokens: int  # 0 for an embedding
    streamed: bool = True
    tenant: str = ""
    start: float = field(default_factory=time.monotonic)
    first_token: float = math.inf  # or the answer's end, if it streamed no text
    last_token: float = math.inf  # of a whole answer
    prompt_tokens: int = 0  # as the whole answer reports them
    cached_tokens: int = 0
    longest_pause: float = 0  # in seconds, between two events behind the first token
    failed: bool = False  # set by the sender, which knows whether the run was over

    def post(self, port: int, path: str, body: str, headers: dict[str, str]) -> None:
        """Send JSON. Raise OSError, HTTPException or ValueError unless the answer has all its tokens."""
        headers = headers | {"Content-Type": "application/json"}
        with closing(HTTPConnection(HOST, port, SILENCE_SECONDS)) as connection:
            connection.request("POST", path, body.encode(), headers)
            response = connection.getresponse()
            tail = self.read_stream(response) if self.streamed else response.read()
        end = time.monotonic()
        usage = last_usage(tail)
        if not usage or (usage.get("completion_tokens") or 0) != self.answer_tokens:
            raise ValueError(
                f"want {self.answer_tokens} tokens, got {response.status}: {tail[-300:]!r}"
            )
        self.prompt_tokens = usage["prompt_tokens"]
        details = usage.get("prompt_tokens_details") or {}
        self.cached_tokens = details.get("cached_tokens", 0)
        self.first_token = min(self.first_token, end)
        self.last_token = end

    def read_stream(self, response: HTTPResponse) -> bytes:
        """Note the time of the first token and the longest pause, and return the stream's end."""
        tail = b""
        last_event = math.inf
        while piece := response.read1():
            tail = tail[-TAIL_BYTES:] + piece
            if self.first_token == math.inf and TOKEN.search(tail):
                self.first_token = time.monotonic()
            if self.first_token < math.inf and b"data:" in piece:
                now = time.monotonic()
                self.longest_pause = max(self.longest_pause, now - last_event)
                last_event = now
        return tail


def last_usage(text: bytes) -> dict[str, Any]:
    """Return the usage in an answer or a stream's end, or {}. Raise ValueError for broken JSON."""
    lines = [line for line in text.splitlines() if b'"usage":{' in line]
    return dict(json.loads(lines[-1].removeprefix(b"data:"))["usage"]) if lines else {}
