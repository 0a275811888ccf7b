"""Part O: the newest vLLM, which has no build for CPUs. Its real server, scheduler and cache run with scripted answers.

Each engine's metrics are left in the work folder, as NAME.metrics.
"""

import argparse
import json
import os
import sys
import urllib.request
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from layouts import MODELS, Engine, EnginePair, Json, Model, ask, message
from scripted_answers import mark_until
from scripted_engines import Launcher

from harness.checks import Checks, want

PLAIN = Model("plain", {}, [], 1000, {"block_tokens": 32}, short_chats=48)
HYBRID = replace(MODELS[0], size_tolerance=0.25)

LONG_CHATS = 200
# The words of a chat's questions, each of which is one token.
QUESTION_WORDS = (4000, 200, 200)
# Each answer fills two blocks, so that vLLM keeps a state near its end.
ANSWER_TOKENS = 1200


def start(launcher: Launcher, fleet: EnginePair) -> str:
    """Starts the fleet's one engine, and returns the layout that a gateway finds."""
    model, folder = fleet.model, Path(fleet.args.model)
    if model.family:
        folder = Path(fleet.args.work, "model-" + model.name)
        model.write(Path(fleet.args.model), folder)
    engine = Engine(fleet.args.work, "newest-" + model.name)
    engine.url = launcher.start(
        engine.name,
        f"--model={folder}",
        "--served-model-name=tiny-qwen3",
        f"--block-size={model.layout['block_tokens']}",
        f"--num-gpu-blocks-override={model.blocks}",
        "--enable-prefix-caching",
        "--enable-prompt-tokens-details",
    ).url
    fleet.engines.append(engine)
    metrics = Path(fleet.args.work, engine.name + ".metrics")
    with fleet.gateway([engine]) as node:
        layout = fleet.capacity(node)["layout"]
    with urllib.request.urlopen(engine.url + "/metrics", timeout=30) as page:
        metrics.write_bytes(page.read())
    want(model.layout.items() <= layout.items(), layout)
    return json.dumps(layout)


def serves_without_model(fleet: EnginePair) -> str:
    """Sends a chat that names no model to the engine, and through a gateway. An error status raises."""
    body = {"messages": [message("user", ("", 5))], "max_tokens": 1}
    headers = {"Content-Type": "application/json"}
    models = []
    with fleet.gateway(fleet.engines) as node:
        for base in (fleet.engines[0].url, node.base):
            url = base + "/v1/chat/completions"
            request = urllib.request.Request(url, json.dumps(body).encode(), headers)
            with urllib.request.urlopen(request, timeout=60) as answer:
                models.append(json.load(answer)["model"])
    want(models[0] == models[1], models)
    return f"both answer as {models[0]}"


def hold_chat(base: str, number: int) -> list[Json]:
    """Returns the messages of a chat in which each long answer is sent back with the next question."""
    messages: list[Json] = []
    for turn, words in enumerate(QUESTION_WORDS):
        question = message("user", (f"long {number} {turn}", words))
        question["content"] += mark_until("never")
        messages.append(question)
        body = {
            "model": "tiny-qwen3",
            "messages": messages,
            "max_tokens": ANSWER_TOKENS,
        }
        request = urllib.request.Request(
            base + "/v1/chat/completions",
            json.dumps(body).encode(),
            {"Content-Type": "application/json"},
        )
        with urllib.request.urlopen(request, timeout=120) as response:
            answer = json.load(response)
        want(answer["usage"]["completion_tokens"] == ANSWER_TOKENS, answer["usage"])
        text = answer["choices"][0]["message"]["content"]
        messages.append({"role": "assistant", "content": text})
    return messages


def held_tokens(engine: Engine, chats: list[list[Json]]) -> int:
    """Goes on with the chats on the engine itself, newest first, and adds up their cached tokens until one misses."""
    held = 0
    for chat in reversed(chats):
        cached = ask(engine.url, [*chat, message("user", ("", 1))]).cached
        if cached == 0:
            break
        held += cached
    return held


def knows_size_after_long_answers(fleet: EnginePair) -> str:
    """A follow-up hits more than its last prompt had. The gateway must not take that for a larger cache, or for a tier."""
    engine, chats, sizes, kinds = fleet.engines[0], [], [], set()
    with fleet.gateway([engine]) as node:
        for number in range(LONG_CHATS):
            chats.append(hold_chat(node.base, number))
            capacity = fleet.capacity(node)
            sizes.append(capacity["tokens"]["value"])
            kinds.add(capacity["kind"]["value"])
    held = held_tokens(engine, chats)
    pool = fleet.model.blocks * fleet.model.layout["block_tokens"]
    figure = (
        f"{sizes[-1]} tokens, and never more than {max(sizes)}, as {' and '.join(sorted(kinds))}; "
        f"the engine holds {held} in a pool of {pool}"
    )
    want(abs(sizes[-1] - held) <= fleet.model.size_tolerance * held, figure)
    want(max(sizes) <= pool and kinds == {"checkpoints"}, figure)
    return figure


def check_model(checks: Checks, launcher: Launcher, fleet: EnginePair) -> None:
    """Runs all checks of one model, unless its engine does not start."""
    name = fleet.model.name
    checks.run(f"{name}: the layout is recognized", start, launcher, fleet, seconds=660)
    if fleet.engines:
        checks.run(f"{name}: a chat without a model", serves_without_model, fleet)
        checks.run(f"{name}: the size for short chats", fleet.knows_size, seconds=300)
    if fleet.engines and fleet.model is HYBRID:
        what = f"{name}: the size after {LONG_CHATS} chats with long answers"
        checks.run(what, knows_size_after_long_answers, fleet, seconds=2400)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("kvca", "work", "model", "report", "python"):
        parser.add_argument("--" + name, required=True)
    args = parser.parse_args()
    checks = Checks(args.report)
    os.environ["SCRIPTED_STEP_SECONDS"] = "0"  # no check here needs a step to take time
    with closing(Launcher(args.python, args.work, args.model)) as launcher:
        for model in (PLAIN, HYBRID):
            check_model(checks, launcher, EnginePair(args, model))
    sys.exit(checks.failed > 0)


if __name__ == "__main__":
    main()
