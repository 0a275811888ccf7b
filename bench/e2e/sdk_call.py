"""sdk_call.py CLIENT URL PROMPT TOKENS streams one answer with an SDK's defaults, and prints its text."""

import sys
from importlib import import_module


def stream_text(client: str, url: str, prompt: str, tokens: int) -> str:
    messages = [{"role": "user", "content": prompt}]
    chat = {"model": "sim", "max_tokens": tokens, "messages": messages}
    if client == "anthropic":
        sdk = import_module("anthropic").Anthropic(base_url=url, api_key="none")
        with sdk.messages.stream(**chat) as stream:
            return "".join(stream.text_stream)
    sdk = import_module("openai").OpenAI(base_url=url + "/v1", api_key="none")
    if client == "openai-responses":
        events = sdk.responses.create(
            model="sim", input=prompt, max_output_tokens=tokens, stream=True
        )
        return "".join(
            e.delta for e in events if e.type == "response.output_text.delta"
        )
    chunks = sdk.chat.completions.create(**chat, stream=True)
    return "".join(chunk.choices[0].delta.content or "" for chunk in chunks)


if __name__ == "__main__":
    print(stream_text(sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4])))
