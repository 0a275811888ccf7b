"""Writes what real chat templates make of requests.

Usage: write_prompts.py TRL.whl RECORDED.jsonl FOLDER

RECORDED.jsonl has requests with the prompts that vLLM made of them. FOLDER gets the
wheel's templates, templates.jsonl (variables to text) and render.jsonl (request to text).
"""

import json
import sys
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import vllm_model
from chat_template import RENDER_ERRORS, ChatTemplate
from vllm_model import Object

# The recorded requests have no tool with a description, which many templates require.
SEARCH_TOOL = {
    "type": "function",
    "function": {
        "name": "search",
        "description": "Finds <text> & \"quotes\" in 'files', naïvely.",
        "parameters": {
            "type": "object",
            "properties": {
                "query": {"type": "string", "description": "What to find"},
                "limit": {"type": "number", "description": "Most hits", "default": 1.0},
                "mode": {"type": "string", "description": "How", "enum": ["b", "a"]},
                "paths": {
                    "type": "array",
                    "description": "Where",
                    "items": {"type": "string"},
                },
                "options": {
                    "type": "object",
                    "description": "More",
                    "properties": {"fold": {"type": "boolean"}},
                },
            },
            "required": ["query"],
        },
    },
}
SEARCH_CALL = {
    "id": "call00001",
    "type": "function",
    "function": {
        "name": "search",
        "arguments": '{"query": "é\\n<b>", "limit": 2.0, "paths": ["a", "b"], "options": {"fold": true, "x": null}}',
    },
}
AGENT_MESSAGES = [
    {"role": "system", "content": " Be brief.\n"},
    {"role": "user", "content": "Find 你好 😀"},
    {
        "role": "assistant",
        "content": "",
        "reasoning": "Search.",
        "tool_calls": [SEARCH_CALL],
    },
    {"role": "tool", "tool_call_id": "call00001", "content": '{"hits": 2}'},
    {"role": "assistant", "content": "<think>\nTwo.\n</think>\n\nThere are two. "},
    {"role": "user", "content": "Thanks"},
]
AGENT_REQUESTS = {
    f"agent{n}": json.dumps(
        {"model": "m", "messages": AGENT_MESSAGES[:n], "tools": [SEARCH_TOOL]}
    )
    for n in (2, 4, 6)
}


def outcome(render: Callable[..., str], *arguments: Any) -> dict[str, str]:
    """Returns the text as "out", or the refusal as "err"."""
    try:
        return {"out": render(*arguments)}
    except RENDER_ERRORS as error:
        return {"err": f"{type(error).__name__}: {error}"}


def recorded_requests(path: Path) -> dict[str, str]:
    """Returns the request bodies by case. Exits if the model of vLLM differs from a record."""
    requests = {}
    for line in path.read_bytes().splitlines():
        record = json.loads(line)
        template = ChatTemplate(
            (path.parent.parent / record["template"]).read_text("utf-8")
        )
        got = outcome(vllm_model.prompt, template, json.loads(record["body"]))
        same_format = template.format == record.get("format", template.format)
        if got.get("out") != record.get("out") or not same_format:
            sys.exit(f"the model of vLLM gives {template.format}, {got}; want {record}")
        requests[record["case"]] = record["body"]
    return requests


def extract_templates(wheel: Path, folder: Path) -> list[Path]:
    """Extracts the models' own templates, without trl's variants for training."""
    folder.mkdir(exist_ok=True)
    paths = []
    with zipfile.ZipFile(wheel) as archive:
        for name in sorted(archive.namelist()):
            if name.endswith(".jinja") and not name.endswith("_training.jinja"):
                paths.append(folder / Path(name).name)
                paths[-1].write_bytes(archive.read(name))
    if not paths:
        sys.exit(f"{wheel} has no templates")
    return paths


def write_lines(path: Path, lines: list[Object]) -> None:
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))


def main(wheel: Path, recorded: Path, folder: Path) -> None:
    requests = recorded_requests(recorded) | AGENT_REQUESTS
    from_variables: list[Object] = []
    from_requests: list[Object] = []
    for path in extract_templates(wheel, folder / "templates"):
        template = ChatTemplate(path.read_text("utf-8"))
        for case, body in requests.items():
            label = {"template": str(path), "case": case}
            prompt = outcome(vllm_model.prompt, template, json.loads(body))
            from_requests.append(
                label | {"body": body, "format": template.format} | prompt
            )
            try:
                seen = vllm_model.variables(template, json.loads(body))
            except ValueError:
                continue  # The request is refused before a template sees it.
            seen["bos_token"] = "<s>"  # Qwen3 has none, and some templates require one.
            from_variables.append(
                label | {"vars": seen} | outcome(template.render, seen)
            )
    write_lines(folder / "templates.jsonl", from_variables)
    write_lines(folder / "render.jsonl", from_requests)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
