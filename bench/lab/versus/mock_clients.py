"""Clients that play sessions and read streamed answers. Each session has a thread.

The clients of each router have a process of their own: in a common one, they would wait for each
other. As a program, this file reads pickled Clients, and prints their figures as its last line.
"""

import json
import pickle
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from http.client import HTTPException
from pathlib import Path
from statistics import mean, quantiles
from typing import Any

from client import CHAT_PATH, Call
from harness.processes import LAB, Process, Testbed
from machine_load import watch_machine
from mock_workloads import Session, Text
from workloads import LOAD_SECONDS


@dataclass(frozen=True)
class Script:
    """A session with its text, which is written before the run so that it delays no client."""

    session: Session
    prompts: list[list[str]]  # the messages of each turn, in JSON


def spell(text: Text, words: list[str]) -> str:
    """Return a text, from words of one token each."""
    return " ".join(random.Random(text.key).choices(words, k=text.tokens))


def write_script(session: Session, words: list[str]) -> Script:
    """Give a session its text."""
    prompts, messages = [], []
    for turn in session.turns:
        for role, texts in turn.messages:
            content = " ".join(spell(text, words) for text in texts)
            messages.append(json.dumps({"role": role, "content": content}))
        prompts.append(messages.copy())
    return Script(session, prompts)


@dataclass(frozen=True)
class Clients:
    """The clients of one router."""

    router: str
    ports: list[int]  # each request goes to a random one
    model: str
    scripts: list[Script]
    concurrent: int  # the most sessions side by side; 0 for no limit

    def start(self, bed: Testbed) -> Process:
        """Start the clients' process, for wait_for_figures."""
        (bed.scratch / "clients.pickle").write_bytes(pickle.dumps(self))
        return bed.start(
            sys.executable, "-B", __file__, "clients.pickle", PYTHONPATH=str(LAB)
        )

    def headers(self, session: int, last: bool) -> dict[str, str]:
        """Name a session in the router's own way. Only Dynamo needs to be told of its end."""
        if self.router.startswith("kvca"):
            return {"X-Session-Id": f"session-{session}"}
        end = {"X-Dynamo-Session-Final": "true"} if last else {}
        return {"X-Dynamo-Session-ID": f"session-{session}"} | end

    def members(self, session: int, last: bool, tokens: int) -> dict[str, object]:
        """Return the further members of a turn's body, which make its answer so long."""
        return {"max_tokens": tokens, "ignore_eos": True}

    def write_body(self, messages: list[str], members: dict[str, object]) -> str:
        """Return a streamed chat in JSON."""
        return f"""{{"model": "{self.model}", {json.dumps(members)[1:-1]},
            "stream": true, "stream_options": {{"include_usage": true}},
            "messages": [{",".join(messages)}]}}"""

    def play_session(self, number: int, start: float) -> list[Call]:
        """Return the answers. A failed request is printed, and the session goes on."""
        script = self.scripts[number]
        session = script.session
        chance = random.Random(number)
        answers = []
        time.sleep(max(0, start + session.start_seconds - time.monotonic()))
        for turn, messages in zip(session.turns, script.prompts, strict=True):
            time.sleep(turn.pause_seconds)
            port = chance.choice(self.ports)
            last = turn is session.turns[-1]
            headers = self.headers(number, last) if len(session.turns) > 1 else {}
            members = self.members(number, last, turn.answer_tokens)
            body = self.write_body(messages, members)
            call = Call(turn.answer_tokens)
            try:
                call.post(port, CHAT_PATH, body, headers)
                answers.append(call)
            except (OSError, HTTPException, ValueError) as error:
                print(f"{self.router}, session {number}: {error!r}", flush=True)
        return answers

    def play(self, start: float) -> list[Call]:
        """Return all answers. The sessions' times count from start."""
        with ThreadPoolExecutor(self.concurrent or len(self.scripts)) as pool:
            plays = [
                pool.submit(self.play_session, number, start)
                for number in range(len(self.scripts))
            ]
        return [answer for play in plays for answer in play.result()]


def summarize(answers: list[Call], start: float) -> dict[str, float]:
    """Return the fields of MockRun that come from answers. Raise StatisticsError for under two."""
    seconds = [answer.last_token - answer.start for answer in answers]
    ttfts = [answer.first_token - answer.start for answer in answers]
    cached = sum(answer.cached_tokens for answer in answers)
    prompts = sum(answer.prompt_tokens for answer in answers)
    return {
        "answer_seconds": round(mean(seconds), 3),
        "p90_seconds": round(quantiles(seconds, n=10)[-1], 3),
        "ttft_seconds": round(mean(ttfts), 3),
        "cached_percent": round(100 * cached / prompts, 1),
        "seconds": round(max(answer.last_token for answer in answers) - start, 1),
    }


def main(clients: Clients) -> None:
    """Play the sessions, and print the measured fields of MockRun."""
    # Threads start milliseconds apart. With a second for that, sessions that begin together arrive together.
    start = time.monotonic() + 1
    with ThreadPoolExecutor(1) as pool:
        play = pool.submit(clients.play, start)
        machine = watch_machine(play.done)
    answers = play.result()
    requests = sum(len(script.prompts) for script in clients.scripts)
    counts = {"requests": requests, "failed": requests - len(answers)}
    print(json.dumps(counts | summarize(answers, start) | asdict(machine)))


def wait_for_figures(clients: Process) -> dict[str, Any]:
    """Print the failed requests, and return the figures. Raise as Process.finish does."""
    clients.finish(LOAD_SECONDS)
    *failures, figures = clients.log.read_text().splitlines()
    for failure in failures:
        print(failure)
    return dict(json.loads(figures))


if __name__ == "__main__":
    main(pickle.loads(Path(sys.argv[1]).read_bytes()))
