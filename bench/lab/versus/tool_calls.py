"""The answers of coding agents: a sentence, and then a long tool call that vLLM's parser sends only when it is whole."""

from collections.abc import Callable

PARSER_FLAGS = "--enable-auto-tool-choice --tool-call-parser granite4"
PARAMETERS = {"type": "object", "properties": {"text": {"type": "string"}}}
TOOLS = [{"type": "function", "function": {"name": "write", "parameters": PARAMETERS}}]
# A request adds this to its seed to get a call. It is more than any answer's tokens.
CALL_SEED = 500_000
SENTENCE_TOKENS = 30
OPENING = '<tool_call>{"name": "write", "arguments": {"text": "'
CLOSING = '"}}</tool_call>'


def with_call(tokens: list[int], encode: Callable[[str], list[int]]) -> list[int]:
    """Return as many tokens, of which all behind the sentence are a call. Raise ValueError for too few."""
    start, end = tokens[:SENTENCE_TOKENS] + encode(OPENING), encode(CLOSING)
    if len(tokens) < len(start) + len(end):
        raise ValueError(f"{len(tokens)} tokens have no room for a tool call")
    return start + tokens[len(start) : -len(end)] + end
