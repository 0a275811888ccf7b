"""A stub engine that reports what it has received, and plain calls to a port."""

import hashlib
import http.client
import json
import threading
import time
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness.processes import HOST, PORTS

WAIT_SECONDS = 120
SLOW_SECONDS = 2  # of a request with the member slow
TOKEN = b'data: {"choices":[{"index":0,"delta":{"content":"x"}}]}\n\n'
DONE = b"data: [DONE]\n\n"


class StubEngine(ThreadingHTTPServer):
    """Serves the model m. A stream sends one token, and ends when finish is set."""

    request_queue_size = 256

    def __init__(self) -> None:
        super().__init__((HOST, next(PORTS)), StubHandler)
        self.url = f"http://{HOST}:{self.server_port}"
        self.flushes = 0
        self.finish = threading.Event()
        threading.Thread(target=self.serve_forever, daemon=True).start()


class StubHandler(BaseHTTPRequestHandler):
    """Answers a POST with the engine's URL, the path and the body's checksum."""

    server: StubEngine
    protocol_version = "HTTP/1.1"
    wbufsize = -1  # one write for a whole answer

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing."""

    def handle(self) -> None:
        """Serve a connection, which the client may cut."""
        with suppress(ConnectionError):
            super().handle()

    def answer(self, content: object, status: int = 200) -> None:
        """Send JSON."""
        body = json.dumps(content).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def read_body(self) -> bytes:
        """Read a body of known length, or a chunked one."""
        if "Transfer-Encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        chunks = []
        while size := int(self.rfile.readline(), 16):
            chunks.append(self.rfile.read(size + 2)[:-2])
        self.rfile.readline()
        return b"".join(chunks)

    def do_GET(self) -> None:
        """Answer what routers ask of SGLang, and keep one stored response."""
        if self.path == "/v1/models":
            self.answer({"data": [{"id": "m", "owned_by": "sglang"}]})
        elif self.path == "/v1/responses/resp_1":
            self.answer({"id": "resp_1"})
        elif self.path.endswith("_info"):
            self.answer({"model_path": "m", "served_model_name": "m"})
        else:
            self.answer({}, 200 if self.path.startswith("/health") else 404)

    def do_POST(self) -> None:
        """Answer a flush, a stream or any other request."""
        body = self.read_body()
        self.server.flushes += self.path == "/flush_cache"
        if b'"slow": true' in body:
            time.sleep(SLOW_SECONDS)
        if b'"stream": true' not in body:
            checksum = hashlib.sha256(body).hexdigest()
            seen = {"engine": self.server.url, "path": self.path, "sha256": checksum}
            self.answer({**seen, "choices": [], "content": [], "output": []})
            return
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(TOKEN)
        self.wfile.flush()
        self.server.finish.wait(WAIT_SECONDS)
        self.connection.sendall(DONE)


def connect(port: int) -> http.client.HTTPConnection:
    """Return a connection to loopback whose waits end after WAIT_SECONDS."""
    return http.client.HTTPConnection(HOST, port, timeout=WAIT_SECONDS)


def call(port: int, method: str, path: str, body: object = None) -> tuple[int, bytes]:
    """Send a request with a JSON body, or none. Return the status and the answer."""
    with closing(connect(port)) as connection:
        data = None if body is None else json.dumps(body)
        connection.request(method, path, data, {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, response.read()
