"""The clients of part L: the vendors' SDKs, without retries, read scripted answers on each API."""

import json
import threading
import urllib.request
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any

import anthropic  # type: ignore[import-not-found]
import openai  # type: ignore[import-not-found]
from harness.checks import until
from scripted_engines import MODEL

READ_SECONDS = 180  # for which a client bears silence
MAX_TOKENS = 8000  # more than any check lasts


@dataclass(frozen=True)
class Kind:
    """A kind of request. The API "ids" is completions with a prompt of token ids."""

    api: str
    stream: bool

    def __str__(self) -> str:
        return f"{'streamed' if self.stream else 'unstreamed'} {self.api}"


KINDS = [
    Kind(api, stream)
    for api in ("chat", "completions", "messages", "ids")
    for stream in (True, False)
]


@dataclass(frozen=True)
class Prompt:
    text: str
    ids: list[int]


def tokenize(engine_url: str, text: str) -> Prompt:
    request = urllib.request.Request(
        engine_url + "/tokenize",
        json.dumps({"prompt": text}).encode(),
        {"Content-Type": "application/json"},
    )
    with urllib.request.urlopen(request, timeout=30) as answer:
        return Prompt(text, json.load(answer)["tokens"])


class Clients:
    """Both SDKs, for one address."""

    def __init__(self, base: str) -> None:
        options = {"api_key": "none", "max_retries": 0, "timeout": READ_SECONDS}
        self.openai = openai.OpenAI(base_url=base + "/v1", **options)
        self.anthropic = anthropic.Anthropic(base_url=base, **options)

    def send(self, kind: Kind, prompt: Prompt, request_id: str | None) -> Any:
        """Returns the SDK's raw response."""
        body: dict[str, Any] = {
            "model": MODEL,
            "max_tokens": MAX_TOKENS,
            "stream": kind.stream,
            "extra_body": {"request_id": request_id} if request_id else None,
        }
        if kind.api in ("chat", "messages"):
            body["messages"] = [{"role": "user", "content": prompt.text}]
        else:
            body["prompt"] = prompt.ids if kind.api == "ids" else prompt.text
        if kind.api == "messages":
            return self.anthropic.messages.with_raw_response.create(**body)
        if kind.stream:
            body["stream_options"] = {"include_usage": True}
        api = self.openai.chat if kind.api == "chat" else self.openai
        return api.completions.with_raw_response.create(**body)


class Request(threading.Thread):
    """Sends one request at once, and keeps what the SDK makes of its answer."""

    def __init__(
        self,
        clients: Clients,
        kind: Kind,
        prompt: Prompt,
        request_id: str | None = None,
    ) -> None:
        super().__init__(daemon=True)
        self.kind = kind
        self.request_id = request_id  # goes into the body
        self.text = ""
        self.reason: str | None = None  # finish_reason or stop_reason
        self.tokens: int | None = None  # of the output, by the engine's count
        self.error: Exception | None = None
        self.backend: str | None = None
        self.send = partial(clients.send, kind, prompt, request_id)
        self.start()

    def run(self) -> None:
        read = self.read_anthropic if self.kind.api == "messages" else self.read_openai
        try:
            response = self.send()
            self.backend = response.headers.get("X-KVCA-Backend")
            answer = response.parse()
            for part in answer if self.kind.stream else [answer]:
                read(part.to_dict(warnings=False))
        except Exception as error:  # the checks judge it
            self.error = error

    def read_openai(self, part: dict[str, Any]) -> None:
        for choice in part["choices"]:
            message = choice.get("delta") or choice.get("message") or {}
            self.text += choice.get("text") or message.get("content") or ""
            self.reason = choice.get("finish_reason") or self.reason
        if usage := part.get("usage"):
            self.tokens = usage["completion_tokens"]

    def read_anthropic(self, part: dict[str, Any]) -> None:
        for piece in (part, part.get("delta", {}), *part.get("content", [])):
            self.text += piece.get("text", "")
            self.reason = piece.get("stop_reason") or self.reason
        if usage := part.get("usage"):
            self.tokens = usage["output_tokens"]

    def error_code(self) -> object:
        """Returns the code in the body of the error that the SDK has raised, or None."""
        body = getattr(self.error, "body", None)
        error = body.get("error", body) if isinstance(body, dict) else None
        return error.get("code") if isinstance(error, dict) else None

    def describe(self) -> str:
        end = repr(self.error)[:300] if self.error else f"reason {self.reason}"
        return f"{self.kind} from {self.backend}: {len(self.text.split())} words, {self.tokens} tokens, {end}"


def await_ends(requests: Iterable[Request], seconds: float) -> None:
    """Raises if a request is still open after that time."""
    until(lambda: not any(r.is_alive() for r in requests), seconds, "a request is open")
