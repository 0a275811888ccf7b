"""Both ends of part V's requests: engines that note each request that they run, and clients that give each its own mark."""

import base64
import hashlib
import http.client
import json
import multiprocessing
import random
import re
import ssl
import threading
import time
import uuid
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self

from harness.checks import want
from production_hosts import ENGINES, NAME

MODEL = "llama"
CHUNKS = 5
# A prompt of 100 kB is more than nginx keeps in memory.
PROMPT_BYTES = 100_000

# A stream with this word in its prompt pauses after its first chunk, until released is set.
HOLD = "keep-it-open"
released = multiprocessing.get_context("fork").Event()

# The X-Forwarded-For of each run, by the request's mark.
runs: dict[str, list[str]] = {}
# Each completed run's engine and tokens.
completed: list[tuple[str, int, int]] = []


class Engine(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_: object) -> None:
        pass

    def reply(self, status: int, value: dict[str, Any]) -> None:
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        if self.headers["Upgrade"] == "websocket":
            self.echo()
        elif self.path in ("/health", "/v1/models"):
            self.reply(200, {"data": [{"id": MODEL}]})
        else:
            self.reply(404, {})

    def echo(self) -> None:
        """Returns a WebSocket's first frame, which must be short."""
        proof = (
            self.headers["Sec-WebSocket-Key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
        )
        digest = hashlib.sha1(proof.encode(), usedforsecurity=False).digest()
        self.send_response(101)
        self.send_header("Upgrade", "websocket")
        self.send_header("Connection", "Upgrade")
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(digest).decode())
        self.end_headers()
        kind, length, *mask = self.rfile.read(6)
        masked = self.rfile.read(length & 0x7F)
        text = bytes(b ^ mask[i % 4] for i, b in enumerate(masked))
        self.wfile.write(bytes([kind, len(text)]) + text)
        self.close_connection = True

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        mark = re.search(rb"mark-\w+", body)
        if not mark:
            self.reply(404, {})
            return
        runs.setdefault(mark[0].decode(), []).append(self.headers["X-Forwarded-For"])
        usage = {"prompt_tokens": len(body) // 5, "completion_tokens": CHUNKS}
        try:
            if json.loads(body)["stream"]:
                self.stream(usage, HOLD.encode() in body)
            else:
                time.sleep(0.1)
                choice = {"message": {"content": "ok"}, "finish_reason": "stop"}
                self.reply(200, {"choices": [choice], "usage": usage})
            completed.append((self.connection.getsockname()[0], len(body) // 5, CHUNKS))
        except OSError:  # the node was killed
            self.close_connection = True

    def stream(self, usage: dict[str, int], is_held: bool) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.send_header("Connection", "close")
        self.end_headers()
        for i in range(1, CHUNKS + 1):
            finish = "stop" if i == CHUNKS else None
            choice = {"index": 0, "delta": {"content": "ok"}, "finish_reason": finish}
            self.wfile.write(f"data: {json.dumps({'choices': [choice]})}\n\n".encode())
            time.sleep(0.1)
            if is_held:
                released.wait()
        last = json.dumps({"choices": [], "usage": usage})
        self.wfile.write(f"data: {last}\n\ndata: [DONE]\n\n".encode())


class EngineServer(ThreadingHTTPServer):
    request_queue_size = 128

    def handle_error(self, *_: object) -> None:
        """A killed node resets its idle connections. Any other fault shows at the clients."""


def start_engines() -> None:
    for address in ENGINES:
        server = EngineServer((address, 8000), Engine)
        threading.Thread(target=server.serve_forever, daemon=True).start()


class Client:
    """Calls nginx by its name, and verifies its certificate."""

    def __init__(self, key: str, authority: str) -> None:
        self.tls = ssl.create_default_context(cafile=authority)
        self.headers = {
            "Authorization": "Bearer " + key,
            "Content-Type": "application/json",
            "X-Forwarded-For": "192.0.2.1",  # nginx must drop it
        }

    def chat(self, mark: str, stream: bool, size: int = PROMPT_BYTES) -> list[float]:
        """Returns when each line of the answer came. It raises unless that is whole."""
        message = {"role": "user", "content": f"{mark} " + "word " * (size // 5)}
        body = json.dumps({"model": MODEL, "stream": stream, "messages": [message]})
        connection = http.client.HTTPSConnection(NAME, context=self.tls, timeout=20)
        try:
            connection.request("POST", "/v1/chat/completions", body, self.headers)
            answer = connection.getresponse()
            want(answer.status == 200, "status", answer.status)
            lines = [(time.monotonic(), line) for line in answer if line.strip()]
        finally:
            connection.close()
        text = b"".join(line for _, line in lines)
        want(text.count(b'"ok"') == (CHUNKS if stream else 1), "a part is missing")
        want(not stream or text.endswith(b"[DONE]\n"), "the stream is cut")
        return [at for at, _ in lines]

    def echo(self, text: bytes) -> bytes:
        """Sends one frame on a WebSocket, and returns the text of the answer."""
        headers = {
            "Host": NAME,
            "Authorization": self.headers["Authorization"],
            "Upgrade": "websocket",
            "Connection": "Upgrade",
            "Sec-WebSocket-Version": "13",
            "Sec-WebSocket-Key": base64.b64encode(uuid.uuid4().bytes).decode(),
        }
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        connection = http.client.HTTPSConnection(NAME, context=self.tls, timeout=20)
        connection.connect()
        with connection.sock as wire, wire.makefile("rb") as answer:
            wire.sendall(
                f"GET /v1/realtime?model={MODEL} HTTP/1.1\r\n{lines}\r\n".encode()
            )
            status = answer.readline()
            want(b" 101 " in status, status)
            http.client.parse_headers(answer)
            wire.sendall(bytes([0x81, 0x80 | len(text), 0, 0, 0, 0]) + text)
            return answer.read(2 + len(text))[2:]


def new_mark() -> str:
    return "mark-" + uuid.uuid4().hex


class Load:
    """Twelve clients that send one request after another, half of them streams, and never retry."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.sent: list[str] = []
        self.failures: list[str] = []
        self.longest = 0.0
        self.ending = threading.Event()
        self.threads = [
            threading.Thread(target=self.send, args=(i % 2 == 0,)) for i in range(12)
        ]

    def __enter__(self) -> Self:
        for thread in self.threads:
            thread.start()
        time.sleep(1)
        return self

    def __exit__(self, *_: object) -> None:
        self.ending.set()
        for thread in self.threads:
            thread.join()

    def send(self, stream: bool) -> None:
        while not self.ending.wait(random.uniform(0, 0.04)):  # not in lockstep
            mark, began = new_mark(), time.monotonic()
            self.sent.append(mark)
            try:
                self.client.chat(mark, stream)
            except (AssertionError, OSError, http.client.HTTPException) as fault:
                self.failures.append(str(fault))
            self.longest = max(self.longest, time.monotonic() - began)

    def verdict(self, may_fail: bool = False) -> str:
        twice = sum(len(runs.get(mark, ())) > 1 for mark in self.sent)
        figures = f"{len(self.sent)} requests, {len(self.failures)} failed, {twice} ran twice; the longest took {self.longest:.1f} s"
        want(
            twice == 0 and (may_fail or not self.failures),
            figures,
            Counter(self.failures),
        )
        return figures
