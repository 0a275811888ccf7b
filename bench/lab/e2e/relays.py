"""HTTP servers that pass requests on: a balancer, a slow engine, one with a short context, and one that crashes."""

import http.client
import itertools
import json
import threading
import time
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

FATAL = "this-prompt-crashes-engines"
TIMEOUT_SECONDS = 120
HOP_HEADERS = ("connection", "content-length", "transfer-encoding")


class Relay(ThreadingHTTPServer):
    """Sends each request to the next of some ports on loopback, until it is closed."""

    request_queue_size = 512

    def __init__(self, *targets: int) -> None:
        super().__init__(("127.0.0.1", 0), RelayHandler)
        self.targets = itertools.cycle(targets)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.posts: list[bytes] = []
        self.headers: list[str] = []  # of the posts
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def admits(self, body: bytes) -> bool:
        """Runs before a request is passed on. Without its consent the client gets 500."""
        return True

    def own_answer(self, path: str, body: bytes) -> tuple[int, object] | None:
        """Return a status and JSON, for a request that is not to be passed on."""
        return None

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()


class SlowEngine(Relay):
    """Holds each stream back for some seconds."""

    def __init__(self, target: int, seconds: float) -> None:
        self.seconds = seconds
        super().__init__(target)

    def admits(self, body: bytes) -> bool:
        if b'"stream":true' in body.replace(b" ", b""):
            time.sleep(self.seconds)
        return True


class FragileEngine(Relay):
    """Fails everything from the first prompt with FATAL on, like a vLLM without its core."""

    crashed = False

    def admits(self, body: bytes) -> bool:
        if FATAL.encode() in body:
            self.crashed = True
        return not self.crashed


class LimitedEngine(Relay):
    """Serves one model. Like SGLang, it refuses a prompt that exceeds its context together with max_tokens."""

    def __init__(
        self, target: int, model: str, tokens: int, lists_context: bool = True
    ) -> None:
        self.tokens = tokens
        self.card = {"id": model, "max_model_len": tokens if lists_context else None}
        self.refusals = 0
        self.is_closed = False
        super().__init__(target)

    def own_answer(self, path: str, body: bytes) -> tuple[int, object] | None:
        if self.is_closed:
            raise ConnectionError("the connection has outlasted its server")
        if path == "/v1/models":
            return 200, {"data": [self.card]}
        output = json.loads(body or "{}").get("max_tokens", 0)
        if not output or len(body) // 4 + output <= self.tokens:
            return None
        self.refusals += 1
        message = f"This model's maximum context length is {self.tokens} tokens."
        error = {"type": "invalid_request_error", "message": message}
        return 400, {"type": "error", "error": error}

    def server_close(self) -> None:
        self.is_closed = True
        super().server_close()


class RelayHandler(BaseHTTPRequestHandler):
    """Passes on each piece of an answer as it comes."""

    server: Relay
    protocol_version = "HTTP/1.1"

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing."""

    def handle(self) -> None:
        """Serve a connection, which either side may cut."""
        with suppress(ConnectionError, http.client.IncompleteRead):
            super().handle()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if body:
            self.server.posts.append(body)
            self.server.headers.append(str(self.headers))
        if own := self.server.own_answer(self.path, body):
            self.send_json(*own)
            return
        if not self.server.admits(body):
            self.send_error(500)
            return
        port = next(self.server.targets)
        target = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)
        with closing(target):
            target.request(self.command, self.path, body or None, dict(self.headers))
            self.copy(target.getresponse())

    do_GET = do_POST

    def send_json(self, status: int, content: object) -> None:
        text = json.dumps(content).encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def copy(self, answer: http.client.HTTPResponse) -> None:
        self.send_response_only(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in HOP_HEADERS:
                self.send_header(name, value)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        while piece := answer.read1():
            self.wfile.write(b"%x\r\n%s\r\n" % (len(piece), piece))
        self.wfile.write(b"0\r\n\r\n")
