"""sdk_call.py CLIENT URL PROMPT TOKENS [KEY] streams one answer with an SDK's defaults, and prints its text.

With a key it offers a tool too, as an agent does.
"""

import asyncio
import sys
from importlib import import_module
from typing import Any

PARAMETERS = {"type": "object", "properties": {}}
FUNCTION = {"name": "ls", "description": "Lists files.", "parameters": PARAMETERS}


async def langchain_text(model: Any, prompt: str) -> str:
    """Only its async streams limit the silence between chunks."""
    return "".join([chunk.text async for chunk in model.astream(prompt)])


def stream_text(client: str, url: str, prompt: str, tokens: int, key: str = "") -> str:
    def offer(tool: dict[str, Any]) -> dict[str, Any]:
        return {"tools": [tool]} if key else {}

    messages = [{"role": "user", "content": prompt}]
    chat = {"model": "sim", "max_tokens": tokens, "messages": messages}
    api_key = key or "none"
    if client == "anthropic":
        sdk = import_module("anthropic").Anthropic(base_url=url, api_key=api_key)
        tools = offer({"name": "ls", "input_schema": PARAMETERS})
        with sdk.messages.stream(**chat, **tools) as stream:
            return "".join(stream.text_stream)
    tools = offer({"type": "function", "function": FUNCTION})
    if client.startswith("langchain"):
        model = import_module("langchain_openai").ChatOpenAI(
            model="sim",
            base_url=url + "/v1",
            api_key=api_key,
            max_tokens=tokens,
            **({"timeout": 600} if client == "langchain-timeout" else {}),
        )
        return asyncio.run(langchain_text(model.bind(**tools), prompt))
    sdk = import_module("openai").OpenAI(base_url=url + "/v1", api_key=api_key)
    if client == "openai-responses":
        tools = offer({"type": "function", **FUNCTION})
        events = sdk.responses.create(
            model="sim", input=prompt, max_output_tokens=tokens, stream=True, **tools
        )
        return "".join(
            e.delta for e in events if e.type == "response.output_text.delta"
        )
    chunks = sdk.chat.completions.create(**chat, stream=True, **tools)
    return "".join(c.choices[0].delta.content or "" for c in chunks if c.choices)


if __name__ == "__main__":
    client, url, prompt, tokens, *key = sys.argv[1:]
    print(stream_text(client, url, prompt, int(tokens), *key))
