"""Starts and ends real vLLM engines that give scripted answers, by scripted_launcher.py."""

import json
import os
import socket
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

from harness.checks import fetch, metric, until, want
from harness.processes import Process, ports

MODEL = "scripted"
START_SECONDS = 400


class Engine(Process):
    """One engine: its API server leads the process group, and its core is a child."""

    def __init__(self, work: str, name: str) -> None:
        super().__init__(work, name)
        self.port = ports(1)[0]
        self.url = f"http://127.0.0.1:{self.port}"

    def exists(self) -> bool:
        """Reports whether the API server's process is there."""
        return Path(f"/proc/{self.group()}").exists()

    def healthy(self) -> bool:
        try:
            fetch(self.url + "/health")
        except OSError:
            return False
        return True

    def listens(self) -> bool:
        """Reports whether its port is still open."""
        try:
            socket.create_connection(("127.0.0.1", self.port), timeout=30).close()
        except ConnectionError:
            return False
        return True

    def requests(self) -> tuple[int, int]:
        """Returns how many requests run and how many wait."""
        running = metric(self.url, "vllm:num_requests_running")
        waiting = metric(self.url, "vllm:num_requests_waiting")
        return int(running), int(waiting)

    def logged(self, text: str) -> int:
        """Returns how often the text is in the engine's log."""
        return self.log.read_text(errors="replace").count(text)


class Launcher:
    """Owns the launcher's process and its engines. It is in the caller's process group, and ends with that."""

    def __init__(self, python: str, work: str, model: str) -> None:
        self.work = work
        self.engines: list[Engine] = []
        self.flags = tempfile.TemporaryDirectory(prefix="flags-", dir=work)
        env = os.environ | {"SCRIPTED_FLAGS": self.flags.name, "PYTHONUNBUFFERED": "1"}
        env.pop("PYTHONDONTWRITEBYTECODE", None)  # see vllm.sh
        script = Path(__file__).with_name("scripted_launcher.py")
        with open(f"{work}/launcher.log", "wb") as log:
            self.process = subprocess.Popen(
                [python, script, work, model],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env=env,
            )

    def start(self, name: str, *arguments: str) -> Engine:
        """Starts an engine with further arguments for vLLM, and waits at most START_SECONDS until it is healthy."""
        engine = Engine(self.work, name)
        self.engines.append(engine)
        line = json.dumps([name, f"--port={engine.port}", *arguments]) + "\n"
        assert self.process.stdin
        self.process.stdin.write(line.encode())
        self.process.stdin.flush()
        until(lambda: self.is_ready(engine), START_SECONDS, f"{name} is not up", 0.2)
        return engine

    def is_ready(self, engine: Engine) -> bool:
        want(self.process.poll() is None, "the launcher has ended: see launcher.log")
        with suppress(FileNotFoundError, ValueError):  # no number yet
            want(engine.exists(), engine.name, "has ended: see", engine.log)
        return engine.healthy()

    def finish_answers(self, flag: str) -> None:
        """Lets the answers end whose prompts have mark_until(flag), on all engines and from now on."""
        Path(self.flags.name, flag).touch()

    def close(self) -> None:
        self.process.kill()
        self.process.wait(10)
        for engine in self.engines:
            engine.kill()
        self.flags.cleanup()
