"""One way to ask SGLang's five APIs, whole or streamed, and to read their token counts."""

import json
import random
import re
import time
from contextlib import closing
from dataclasses import dataclass

from engines import SGLANG_MODEL
from harness.checks import want
from stub_engine import connect

CHAT, COMPLETIONS = "/v1/chat/completions", "/v1/completions"
RESPONSES, MESSAGES, GENERATE = "/v1/responses", "/v1/messages", "/generate"
PATHS = (CHAT, COMPLETIONS, RESPONSES, MESSAGES, GENERATE)
# Each API, whole and streamed.
FORMS = [(path, stream) for path in PATHS for stream in (False, True)]
WORDS = "the cache of an engine holds what each earlier turn has computed".split()

Body = dict[str, object]


def new_text(words: int) -> str:
    """Return a text that no cache holds."""
    return f"{random.getrandbits(64):x} " + " ".join(random.choices(WORDS, k=words))


def make_body(path: str, turns: list[str], stream: bool, tokens: int = 2) -> Body:
    """Return the request of a conversation, whose even turns are the user's."""
    roles = ("user", "assistant")
    messages = [{"role": roles[i % 2], "content": t} for i, t in enumerate(turns)]
    text = "\n".join(turns)
    sampling = {"max_new_tokens": tokens, "ignore_eos": True}
    usage = {"stream_options": {"include_usage": True}} if stream else {}
    members: dict[str, Body] = {
        CHAT: {"messages": messages, "max_tokens": tokens, **usage},
        COMPLETIONS: {"prompt": text, "max_tokens": tokens, **usage},
        RESPONSES: {"input": messages, "max_output_tokens": tokens},
        MESSAGES: {"messages": messages, "max_tokens": tokens},
        GENERATE: {"text": text, "sampling_params": sampling},
    }
    model = {} if path == GENERATE else {"model": SGLANG_MODEL}
    return {**model, **members[path], "stream": stream}


@dataclass
class Answer:
    """What a client has got."""

    path: str
    status: int
    text: str
    # When the headers came, by time.monotonic. For a stream, that is its first output.
    began: float = 0.0

    def count(self, names: str) -> int:
        """Return the greatest number under one of the names, which "|" separates, or 0."""
        numbers = re.findall(rf'"(?:{names})": ?(\d+)', self.text)
        return max(map(int, numbers), default=0)

    def cached(self) -> int:
        """Return the tokens of the prompt that the engine found in its cache."""
        return self.count("cached_tokens|cache_read_input_tokens")

    def prompt(self) -> int:
        """Return all tokens of the prompt. Anthropic's count leaves out the cached ones."""
        counted = self.count("prompt_tokens|input_tokens")
        return counted + self.cached() if self.path == MESSAGES else counted

    def succeeded(self) -> bool:
        """Return whether it has generated tokens, and no error in any of SGLang's forms."""
        error = re.search(r'"error": ?\{|"type": ?"abort"', self.text)
        generated = self.count("completion_tokens|output_tokens")
        return self.status == 200 and not error and generated > 0


def post(port: int, path: str, body: Body, key: str = "") -> Answer:
    """Send a request, with a bearer token if there is a key, and read the whole answer."""
    headers = {"Content-Type": "application/json"}
    if key:
        headers["Authorization"] = f"Bearer {key}"
    with closing(connect(port)) as connection:
        connection.request("POST", path, json.dumps(body), headers)
        response = connection.getresponse()
        began = time.monotonic()
        return Answer(path, response.status, response.read().decode(), began)


def ask(port: int, path: str, turns: list[str], stream: bool = False) -> Answer:
    """Send a conversation. Raise AssertionError unless it is answered."""
    answer = post(port, path, make_body(path, turns, stream))
    want(answer.succeeded(), path, f"{stream=}", answer.status, answer.text[-400:])
    return answer
