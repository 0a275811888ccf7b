"""Starts and ends the processes of one run. All listen on loopback."""

import argparse
import itertools
import json
import os
import random
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Self, TypeVar

HOST = "127.0.0.1"
MODEL = "tiny:latest"
START_SECONDS = 120
# The PYTHONPATH with which a child process can import this package.
LAB = Path(__file__).resolve().parents[1]
# Ports for a run in its own network namespace, where every port is free. Other runs call ports().
PORTS = itertools.count(20000)
# Python 3.12 loads the CA certificates for each new opener, which would add 10 ms or more to a timed request.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))

# The ports that ports() has returned. One may still be unbound, and so seem free.
given_ports: set[int] = set()


def ports(count: int) -> list[int]:
    """Return free ports. They are below the kernel's ephemeral ports, since some are bound minutes later."""
    top = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    free: list[int] = []
    for _ in range(1000):
        port = random.randrange(10000, top)
        if port not in given_ports:
            given_ports.add(port)
            with suppress(OSError), socket.create_server((HOST, port)):
                free.append(port)
        if len(free) >= count:
            return free[:count]
    raise RuntimeError(f"no free ports below {top}")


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


class Process:
    """A process group. WORK/NAME.log has its output, and WORK/NAME.pid its number while it runs.

    e2e/run.sh ends the groups whose files are left. In the other direction, a Process that has
    not started a command can end the group that another program has written into its file.
    """

    def __init__(self, work: str | Path, name: str) -> None:
        self.name = name
        self.log = Path(work, name + ".log")
        self.pid_file = Path(work, name + ".pid")
        self.environment = dict(os.environ)
        self.directory: Path | None = None
        self._child: subprocess.Popen[bytes] | None = None
        self._is_unreaped = False  # the child has started, and kill or end has not run

    def start(self, command: Sequence[object], **variables: str) -> Self:
        """Start a command. A process that has ended can start again, and appends to its log."""
        with self.log.open("ab") as output:
            self._child = subprocess.Popen(
                [str(word) for word in command],
                env=self.environment | variables,
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self._is_unreaped = True
        self.pid_file.write_text(str(self._child.pid))
        return self

    @property
    def child(self) -> subprocess.Popen[bytes]:
        """The latest command. Raise RuntimeError if none has started."""
        if self._child is None:
            raise RuntimeError(f"{self.name} has not started")
        return self._child

    def running(self) -> bool:
        """Report whether the latest command still runs."""
        return self._child is not None and self._child.poll() is None

    def group(self) -> int:
        """Return the group's number. Raise FileNotFoundError if it has been ended."""
        return self.child.pid if self._is_unreaped else int(self.pid_file.read_text())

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
        """End the process and its children at once, if they still run."""
        with suppress(FileNotFoundError, ProcessLookupError):
            os.killpg(self.group(), signal.SIGKILL)
        if self._child:
            self._child.wait()
        self._is_unreaped = False
        self.pid_file.unlink(missing_ok=True)

    def end(self, seconds: float = 20) -> bool:
        """Send SIGTERM, and kill the group after that time. Report whether it ended by itself."""
        deadline = time.monotonic() + seconds
        try:
            group = self.group()
            os.killpg(group, signal.SIGTERM)
            while time.monotonic() < deadline:
                self.running()  # reaps the child, which would otherwise keep the group alive
                os.killpg(group, 0)
                time.sleep(0.05)
            return False
        except (FileNotFoundError, ProcessLookupError):
            return True
        finally:
            self.kill()


AnyProcess = TypeVar("AnyProcess", bound=Process)


@dataclass
class Testbed:
    """The programs and the scratch folder of a run. Its processes end with cleanup."""

    tools: Path
    kvca: Path
    scratch: Path
    cleanup: ExitStack
    model: str = MODEL  # the name that the engines serve

    def adopt(self, process: AnyProcess) -> AnyProcess:
        """Give a process that has not started a minimal environment, and end it with cleanup."""
        process.log = self.scratch / f"{time.monotonic_ns()}.log"  # names may repeat
        process.pid_file = process.log.with_suffix(".pid")
        process.directory = self.scratch
        process.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.scratch),
            "OMP_NUM_THREADS": "1",
            "OPENBLAS_NUM_THREADS": "1",
        }
        self.cleanup.callback(process.kill)
        return process

    def start(self, *command: object, **variables: str) -> Process:
        """Start a command as an adopted process."""
        process = Process(self.scratch, str(command[0]))
        return self.adopt(process).start(command, **variables)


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
