"""Part O: the newest vLLM, which has no build for CPUs. Its real server, scheduler and cache run with scripted answers.

Each engine's metrics are left in the work folder, as NAME.metrics.
"""

import argparse
import json
import sys
import urllib.request
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from checks import Checks, want
from layouts import MODELS, Engine, Fleet, Model, message
from scripted_engines import Launcher

PLAIN = Model("plain", {}, [], 1000, {"block_tokens": 32}, short_chats=48)
HYBRID = replace(MODELS[0], size_tolerance=0.25)


def start(launcher: Launcher, fleet: Fleet) -> str:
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


def serves_without_model(fleet: Fleet) -> str:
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


def check_model(checks: Checks, launcher: Launcher, fleet: Fleet) -> None:
    """Runs all checks of one model, unless its engine does not start."""
    name = fleet.model.name
    checks.run(f"{name}: the layout is recognized", start, launcher, fleet, seconds=660)
    if fleet.engines:
        checks.run(f"{name}: a chat without a model", serves_without_model, fleet)
        checks.run(f"{name}: the size for short chats", fleet.knows_size, seconds=300)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("kvca", "work", "model", "report", "python"):
        parser.add_argument("--" + name, required=True)
    args = parser.parse_args()
    checks = Checks(args.report)
    with closing(Launcher(args.python, args.work, args.model)) as launcher:
        for model in (PLAIN, HYBRID):
            check_model(checks, launcher, Fleet(args, model))
    sys.exit(checks.failed > 0)


if __name__ == "__main__":
    main()
