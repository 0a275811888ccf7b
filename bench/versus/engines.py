"""Real llama.cpp and Ollama servers, and their own counts of the work they did."""

import re
from collections.abc import Callable
from dataclasses import dataclass

from processes import HOST, MODEL, PORTS, START_SECONDS, Testbed, fetch, greet

OLLAMA_TEMPLATE = """{{range .Messages}}<|im_start|>{{.Role}}
{{.Content}}<|im_end|>
{{end}}<|im_start|>assistant
"""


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
    options = f"""--host {HOST} --port {port} --alias {MODEL} --offline --metrics
        --threads 1 --threads-http 64 --parallel 2 --ctx-size 8192 --cache-ram 3 {flags}"""
    program = ["taskset", "-c", cores, bed.tools / "llama/bin/llama-server"]
    model = bed.tools / "model/model.gguf"
    server = bed.start(*program, "--model", model, *options.split())
    server.wait_until(lambda: greet(port))
    counter = r"^llamacpp:prompt_tokens_total (\S+)"
    return Engine(port, lambda: total(counter, fetch(port, "/metrics")))


def start_ollama(bed: Testbed, cores: str) -> Engine:
    """Start Ollama with its default of one slot. Only its debug log has the counts."""
    port = next(PORTS)
    program = bed.tools / "ollama/bin/ollama"
    variables = {
        "OLLAMA_HOST": f"{HOST}:{port}",
        "OLLAMA_MODELS": str(bed.scratch / f"models-{port}"),
        "OLLAMA_CONTEXT_LENGTH": "8192",
        "OLLAMA_NO_CLOUD": "1",
        "OLLAMA_DEBUG": "1",
    }
    server = bed.start("taskset", "-c", cores, program, "serve", **variables)
    server.wait_until(lambda: fetch(port, "/api/version"))
    (bed.scratch / "Modelfile").write_text(
        f"FROM {bed.tools}/model/model.gguf\nPARAMETER num_thread 1\n"
        "PARAMETER num_predict 16\n"  # unless a request says more: random weights never stop
        f'TEMPLATE """{OLLAMA_TEMPLATE}"""\n'
    )
    bed.start(program, "create", MODEL, **variables).finish(START_SECONDS)
    greet(port)
    line = r"loading cache slot.*remaining=(\d+)"
    return Engine(port, lambda: total(line, server.log.read_text(errors="replace")))
