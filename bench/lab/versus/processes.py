"""Starts and ends the processes of one run. All listen on loopback."""

import argparse
import itertools
import json
import os
import signal
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

HOST = "127.0.0.1"
MODEL = "tiny:latest"
START_SECONDS = 120
# A run has its own network namespace, so every port is free.
PORTS = itertools.count(20000)
# Python 3.12 loads the CA certificates for each new opener, which would add 10 ms or more to a timed request.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def fetch(
    port: int, path: str, body: object = None, seconds: int = START_SECONDS
) -> str:
    """GET a path, or POST a JSON body. Raise OSError unless the answer is a success."""
    data = None if body is None else json.dumps(body).encode()
    headers = {"Content-Type": "application/json"}
    request = urllib.request.Request(f"http://{HOST}:{port}{path}", data, headers)
    with OPENER.open(request, timeout=seconds) as answer:
        return str(answer.read().decode())


def greet(port: int, model: str = MODEL) -> str:
    """Send the shortest chat, which loads the model and is no part of the counts."""
    messages = [{"role": "user", "content": "Hello"}]
    body = {"model": model, "max_tokens": 1, "messages": messages}
    return fetch(port, "/v1/chat/completions", body)


@dataclass
class Process:
    """A process group and the file with its output."""

    child: subprocess.Popen[bytes]
    log: Path

    def failure(self, what: str) -> RuntimeError:
        """Return an error with the end of the output."""
        output = self.log.read_text(errors="replace")[-2000:]
        return RuntimeError(f"{self.child.args!r} {what}:\n{output}")

    def wait_until(
        self, ready: Callable[[], object], seconds: float = START_SECONDS
    ) -> None:
        """Poll ready until it is true. Raise RuntimeError if the time or the process ends."""
        deadline = time.monotonic() + seconds
        while self.child.poll() is None and time.monotonic() < deadline:
            with suppress(OSError):
                if ready():
                    return
            time.sleep(0.2)
        raise self.failure("did not become ready")

    def finish(self, seconds: float) -> None:
        """Wait for a successful exit. Raise RuntimeError or TimeoutExpired."""
        if self.child.wait(seconds) != 0:
            raise self.failure("failed")

    def kill(self) -> None:
        """End the process and its children."""
        with suppress(ProcessLookupError):
            os.killpg(self.child.pid, signal.SIGKILL)
        self.child.wait()


@dataclass
class Testbed:
    """The programs and the scratch folder of a run. Its processes end with cleanup."""

    tools: Path
    kvca: Path
    scratch: Path
    cleanup: ExitStack
    model: str = MODEL  # the name that the engines serve

    def start(self, *command: object, **variables: str) -> Process:
        """Start a command with a minimal environment."""
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.scratch),
            "OMP_NUM_THREADS": "1",
            "OPENBLAS_NUM_THREADS": "1",
        }
        log = self.scratch / f"{time.monotonic_ns()}.log"
        with log.open("wb") as output:
            child = subprocess.Popen(
                [str(word) for word in command],
                env=environment | variables,
                cwd=self.scratch,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        process = Process(child, log)
        self.cleanup.callback(process.kill)
        return process


@contextmanager
def testbed(tools: Path, kvca: Path, model: str = MODEL) -> Iterator[Testbed]:
    """Yield a testbed, then end its processes and remove its scratch folder."""
    with TemporaryDirectory() as scratch, ExitStack() as cleanup:
        yield Testbed(tools.resolve(), kvca.resolve(), Path(scratch), cleanup, model)


def executable(path: str) -> Path:
    """Read an argument that names a kvca binary."""
    if not (os.path.isfile(path) and os.access(path, os.X_OK)):
        raise argparse.ArgumentTypeError(
            f"{path} is not executable: want a kvca binary"
        )
    return Path(path).resolve()
