"""Part U: no good answer of a real engine is taken for a failure or for another model's, on any API and under any of the model's names."""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from engines import SGLANG_MODEL, await_sglang, launch_sglang, start_ollama
from scripted_engines import Launcher
from sglang_apis import (
    CHAT,
    COMPLETIONS,
    GENERATE,
    MESSAGES,
    RESPONSES,
    Body,
    make_body,
    new_text,
    post,
)
from small_team import start_llama
from stub_engine import WAIT_SECONDS, StubEngine

from harness.checks import Checks, run_part, until, want
from harness.nodes import Node, start_cluster
from harness.processes import HOST, Testbed

COMMON = [CHAT, COMPLETIONS, RESPONSES, MESSAGES]
EMBEDDINGS, COUNT, TOKENIZE = "/v1/embeddings", "/v1/messages/count_tokens", "/tokenize"
UNSTREAMED = (EMBEDDINGS, COUNT, TOKENIZE)
TOKENS = 6
# What an engine repeats of this must change nothing.
METADATA = {"status": "cancelled", "usage": "none", "model": "m", "error": "none"}


@dataclass
class Engine:
    """A running engine, the paths that it serves, and the names that it takes."""

    title: str
    url: str
    paths: list[str]
    names: list[str]
    # The name in its answers, if it takes any name, so that the operator may rename its model.
    renamed_from: str = ""
    # The paths at which it refuses other names all the same.
    strict_paths: tuple[str, ...] = ()


def new_body(path: str, model: str, stream: bool) -> Body:
    """Return a short request."""
    text = new_text(20)
    chat = [{"role": "user", "content": text}]
    own: dict[str, Body] = {
        "/api/chat": {"messages": chat, "stream": stream},
        "/api/generate": {"prompt": text, "stream": stream},
        "/completion": {"prompt": text, "n_predict": TOKENS, "stream": stream},
        EMBEDDINGS: {"input": [text] * 4},
        COUNT: {"messages": chat},
        TOKENIZE: {"prompt": text, "content": text},
    }
    body = own.get(path) or make_body(path, [text], stream, TOKENS)
    if path == RESPONSES:
        body["metadata"] = METADATA
    return {**body, "model": model}


def objects_of(text: str) -> Iterator[dict[str, Any]]:
    """Yield the objects that may hold an answer's counts, in the order of its events."""
    for line in text.splitlines():
        data = line.removeprefix("data:").strip()
        if data.startswith("{"):
            event = json.loads(data)
            yield event
            yield event.get("meta_info") or {}
            yield event.get("usage") or {}
            if isinstance(response := event.get("response"), dict):
                yield response.get("usage") or {}


def output_tokens(text: str) -> int:
    """Return the engine's last count of generated tokens, as Python's JSON reader finds it, or 0."""
    names = ("completion_tokens", "output_tokens", "eval_count", "tokens_predicted")
    counts = [o[name] for o in objects_of(text) for name in names if name in o]
    return int(counts[-1]) if counts else 0


def lines_after(log: Path, count: int) -> list[str]:
    return log.read_text().splitlines()[count:]


def check_path(node: Node, log: Path, path: str, names: list[str]) -> str:
    """Each answer is whole at its first attempt, and the log has the engine's count."""
    counted = []
    for name in names:
        for stream in (False,) if path in UNSTREAMED else (False, True):
            before = len(log.read_text().splitlines())
            answer = post(node.port, path, new_body(path, name, stream))
            seen = f"{name=} {stream=} {answer.status} {answer.text[-300:]}"
            _, lines = until(partial(lines_after, log, before), 10, seen)
            want(answer.status == 200, seen)
            line, tokens = json.loads(lines[0]), output_tokens(answer.text)
            want(line["end"] == "whole" and line["attempts"] == 1, line, seen)
            if tokens:
                want(line["output_tokens"] == tokens, line, seen)
                want(line["prompt_tokens"] > 0, line, seen)
                want(not line.get("output_estimated"), line, seen)
                want(not line.get("prompt_estimated"), line, seen)
                counted.append(tokens)
    return f"whole as {', '.join(names)}; {len(counted)} answers had the logged count"


def check_backends(
    bed: Testbed, checks: Checks, engine: Engine, backends: list[Body], names: list[str]
) -> None:
    """Ask each path of an engine through a node with these backends. The node calls the first name nickname too."""
    config, log = bed.scratch / "node.yaml", bed.scratch / "access.log"
    config.write_text(json.dumps({"backend": backends}))
    log.write_text("")
    flags = f"--config {config} --access-log {log} --alias nickname={names[0]}"
    with ExitStack() as cleanup:
        [node] = start_cluster(replace(bed, cleanup=cleanup), [], [flags])

        def is_ready() -> bool:
            states = [b["standing"] for b in node.admin.status()["backends"]]
            return states == ["available"] * len(backends)

        until(is_ready, WAIT_SECONDS, "a backend is not available", 0.2)
        for path in engine.paths:
            title = f"{engine.title}: {path}"
            asked = [*names, "nickname"]
            checks.run(title, check_path, node, log, path, asked, seconds=WAIT_SECONDS)


def check_engine(bed: Testbed, checks: Checks, engine: Engine) -> None:
    """Ask under the engine's own names. Then rename its model, while another backend serves the engine's name."""
    check_backends(bed, checks, engine, [{"url": engine.url}], engine.names)
    if not engine.renamed_from:
        return
    stub = StubEngine()
    bed.cleanup.callback(stub.shutdown)
    backends: list[Body] = [
        {"url": engine.url, "models": ["renamed"]},
        {"url": stub.url, "models": [engine.renamed_from]},
    ]
    paths = [path for path in engine.paths if path not in engine.strict_paths]
    renamed = replace(engine, title=f"{engine.title}, renamed", paths=paths)
    check_backends(bed, checks, renamed, backends, ["renamed"])


def check_llama(bed: Testbed, checks: Checks) -> None:
    """Run llama.cpp with a model for chats, and with one for embeddings."""
    models, names = bed.tools / "small-models", ["first", "second"]
    for flags, paths in (
        ([models / "chat.gguf"], [*COMMON, "/completion", COUNT, TOKENIZE]),
        ([models / "embed.gguf", "--embedding"], [EMBEDDINGS]),
    ):
        port = start_llama(bed, "--alias", ",".join(names), "--model", *flags)
        url = f"http://{HOST}:{port}"
        check_engine(bed, checks, Engine("llama.cpp", url, paths, names, "first"))


def check_ollama(bed: Testbed, checks: Checks) -> None:
    """Run Ollama, which takes a name with or without its tag."""
    url = f"http://{HOST}:{start_ollama(bed, '0-1').port}"
    paths = [*COMMON, "/api/chat", "/api/generate"]
    check_engine(bed, checks, Engine("Ollama", url, paths, ["tiny:latest", "tiny"]))


def check_vllm(bed: Testbed, checks: Checks) -> None:
    """Run the newest vLLM, which run.sh has installed, under two served names."""
    here, names = Path(__file__).resolve().parent, ["first", "second"]
    python, model = here / ".vllm-newest/bin/python", here / ".work/model"
    os.environ["SCRIPTED_STEP_SECONDS"] = "0"
    with closing(Launcher(str(python), str(here / ".work"), str(model))) as launcher:
        flags = [f"--model={model}", "--served-model-name", *names]
        flags += ["--block-size=32", "--num-gpu-blocks-override=2000"]
        url = launcher.start("answers", *flags).url
        paths = [*COMMON, COUNT, TOKENIZE]
        check_engine(bed, checks, Engine("vLLM", url, paths, names))


def check_sglang(bed: Testbed, checks: Checks) -> None:
    """Run SGLang, which answers a request for any name, except at /v1/responses."""
    bed.model = SGLANG_MODEL
    port, process = launch_sglang(bed, "0-1")
    await_sglang({port: process})
    url, paths = f"http://{HOST}:{port}", [*COMMON, GENERATE, COUNT]
    engine = Engine("SGLang", url, paths, [SGLANG_MODEL], SGLANG_MODEL, (RESPONSES,))
    check_engine(bed, checks, engine)


def main(bed: Testbed, checks: Checks) -> None:
    """Run one engine after the other."""
    for check in (check_llama, check_ollama, check_vllm, check_sglang):
        with ExitStack() as cleanup:
            check(replace(bed, cleanup=cleanup), checks)


if __name__ == "__main__":
    run_part(main)
