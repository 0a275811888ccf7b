"""Real llama.cpp, Ollama and SGLang servers, and their own counts of the work they did."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from harness.processes import (
    HOST,
    MODEL,
    PORTS,
    START_SECONDS,
    Process,
    Testbed,
    fetch,
    greet,
)

OLLAMA_TEMPLATE = """{{range .Messages}}<|im_start|>{{.Role}}
{{.Content}}<|im_end|>
{{end}}<|im_start|>assistant
"""
SGLANG_MODEL = "tiny"  # SGLang takes what follows a colon for an adapter's name
SGLANG_START_SECONDS = 600  # the first start also compiles its Python files
FLUSH_SECONDS = 60  # for an engine to finish its requests


@dataclass
class Engine:
    """A running server. computed returns the prompt tokens that it has computed."""

    port: int
    computed: Callable[[], int]


def total(pattern: str, text: str) -> int:
    """Sum the numbers that a pattern captures. Raise ValueError if there is none."""
    numbers = re.findall(pattern, text, re.MULTILINE)
    if not numbers:
        raise ValueError(f"the engine reports no {pattern!r}: want the pinned version")
    return round(sum(map(float, numbers)))


def start_llama(bed: Testbed, cores: str, flags: str) -> Engine:
    """Start llama-server with two slots, and 12,000 tokens of saved prompts."""
    port = next(PORTS)
    options = f"""--host {HOST} --port {port} --alias {bed.model} --offline --metrics
        --threads 1 --threads-http 64 --parallel 2 --ctx-size 8192 --cache-ram 3 {flags}"""
    program = ["taskset", "-c", cores, bed.tools / "llama/bin/llama-server"]
    model = bed.tools / "model/model.gguf"
    server = bed.start(*program, "--model", model, *options.split())
    server.wait_until(lambda: greet(port, bed.model))
    counter = r"^llamacpp:prompt_tokens_total (\S+)"
    return Engine(port, lambda: total(counter, fetch(port, "/metrics")))


def create_ollama_model(bed: Testbed, port: int, name: str, weights: Path) -> None:
    """Give a running Ollama a model, and load it."""
    (bed.scratch / "Modelfile").write_text(
        f"FROM {weights}\nPARAMETER num_thread 1\n"
        "PARAMETER num_predict 16\n"  # unless a request says more: random weights never stop
        f'TEMPLATE """{OLLAMA_TEMPLATE}"""\n'
    )
    command = [bed.tools / "ollama/bin/ollama", "create", name]
    bed.start(*command, OLLAMA_HOST=f"{HOST}:{port}").finish(START_SECONDS)
    greet(port, name)


def serve_ollama(bed: Testbed, context: int, *launcher: str) -> tuple[int, Process]:
    """Start Ollama without a model, and return its port and process. context is in tokens."""
    port = next(PORTS)
    program = bed.tools / "ollama/bin/ollama"
    variables = {
        "OLLAMA_HOST": f"{HOST}:{port}",
        "OLLAMA_MODELS": str(bed.scratch / f"models-{port}"),
        "OLLAMA_CONTEXT_LENGTH": str(context),
        "OLLAMA_NO_CLOUD": "1",
        "OLLAMA_DEBUG": "1",
    }
    server = bed.start(*launcher, program, "serve", **variables)
    server.wait_until(lambda: fetch(port, "/api/version"))
    return port, server


def start_ollama(bed: Testbed, cores: str) -> Engine:
    """Start Ollama with its default of one slot. Only its debug log has the counts."""
    port, server = serve_ollama(bed, 8192, "taskset", "-c", cores)
    create_ollama_model(bed, port, MODEL, bed.tools / "model/model.gguf")
    line = r"loading cache slot.*remaining=(\d+)"
    return Engine(port, lambda: total(line, server.log.read_text(errors="replace")))


def sglang_computed(port: int) -> int:
    """Return the prompt tokens that SGLang has not found in its cache."""
    metrics = fetch(port, "/metrics")
    prompt = total(r"^sglang:prompt_tokens_total\{.*\} (\S+)", metrics)
    return prompt - total(r"^sglang:cached_tokens_total\{.*\} (\S+)", metrics)


def launch_sglang(
    bed: Testbed, cores: str, *flags: str, **variables: str
) -> tuple[int, Process]:
    """Start SGLang without waiting for it. Return its port and its process."""
    port = next(PORTS)
    program = [bed.tools / "sglang/bin/python", "-P"]
    program += [Path(__file__).with_name("start_sglang.py")]
    program += ["--model-path", bed.tools / "sglang/model"]
    variables |= {
        "SGLANG_USE_CPU_ENGINE": "1",
        "SGLANG_HOST_IP": HOST,
        "GLOO_SOCKET_IFNAME": "lo",
        "HF_HUB_OFFLINE": "1",
        "TORCHDYNAMO_DISABLE": "1",
        "TOKENIZERS_PARALLELISM": "false",
    }
    options = f"""--host {HOST} --port {port} --served-model-name {bed.model}
        --device cpu --attention-backend torch_native --sampling-backend pytorch
        --grammar-backend none --disable-overlap-schedule --sleep-on-idle
        --max-total-tokens 16384 --context-length 4096 --page-size 64
        --enable-metrics --enable-cache-report""".split()
    command = ["taskset", "-c", cores, *program, *options, *flags]
    return port, bed.start(*command, **variables)


def await_sglang(servers: dict[int, Process]) -> None:
    """Wait until the engine at each port is ready. Raise RuntimeError if one fails."""
    for port, server in servers.items():
        server.wait_until(partial(answers_ready, port), SGLANG_START_SECONDS)


def start_sglang(bed: Testbed, cores: list[str]) -> list[Engine]:
    """Start an SGLang engine on each core. They start at once, since one takes a minute."""
    servers = dict(launch_sglang(bed, core) for core in cores)
    await_sglang(servers)
    return [Engine(port, partial(sglang_computed, port)) for port in servers]


def answers_ready(port: int) -> bool:
    """Return True, or raise OSError while SGLang starts. Its answer may be empty."""
    fetch(port, "/ready")
    return True


def flush_sglang(engine: Engine) -> None:
    """Empty an engine's cache. Raise OSError if it stays busy for FLUSH_SECONDS."""
    fetch(engine.port, f"/flush_cache?timeout={FLUSH_SECONDS}", {})
