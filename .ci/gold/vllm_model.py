"""A model of how vLLM turns a chat request into a template's variables and a prompt.

This is not vLLM. It covers the requests of write_prompts.py, which checks it against
prompts that were recorded from vLLM.
"""

import json
from typing import Any

from chat_template import ChatTemplate

Object = dict[str, Any]

SPECIAL_TOKENS = {"eos_token": "<|im_end|>", "pad_token": "<|endoftext|>"}
CONTINUE_TAG = "CONTINUE_FINAL_MESSAGE_TAG "


def ordered(value: Object, *first: str) -> Object:
    """Returns a copy with the named members first."""
    return {name: value[name] for name in first if name in value} | value


def text_parts(message: Object) -> list[Object]:
    content = message.get("content")
    parts = []
    for part in [content] if isinstance(content, str) else content or []:
        if isinstance(part, str):
            part = {"type": "text", "text": part}
        text = part.get("refusal", part.get("text"))
        if text is None:
            continue
        if message["role"] == "system" and text.startswith(
            "x-anthropic-billing-header"
        ):
            text = text.partition("\n")[2]
            if not text:
                continue
        extra = {k: v for k, v in part.items() if k not in ("type", "text", "refusal")}
        parts.append({"type": "text", "text": text} | extra)
    return parts


def joined(content: str | list[Object]) -> str:
    if isinstance(content, str):
        return content
    return "\n".join(part["text"] for part in content if part["text"])


def tool_call(call: Object) -> Object:
    try:
        arguments = json.loads(call["function"]["arguments"])
    except ValueError:
        arguments = {}
    function = ordered(call["function"], "arguments", "name")
    function["arguments"] = arguments if isinstance(arguments, dict) else {}
    return ordered(call, "id", "function", "type") | {"function": function}


def request_tool(tool: Object) -> Object:
    given = tool["function"]
    function = {name: given.get(name) for name in ("name", "description", "parameters")}
    if "strict" in given:
        function["strict"] = given["strict"]
    return {"type": "function", "function": function}


def developer_tool(tool: Object) -> Object:
    function = ordered(tool["function"], "name", "description", "parameters", "strict")
    return ordered(tool, "function", "type") | {"function": function}


def template_message(message: Object, content_format: str) -> Object:
    role = message["role"]
    result = {"role": role, "content": text_parts(message)}
    if content_format == "string" or role == "tool":
        result["content"] = joined(result["content"])
    if message.get("tool_calls"):
        result["tool_calls"] = [tool_call(call) for call in message["tool_calls"]]
    if reasoning := message.get("reasoning", message.get("reasoning_content")):
        result |= {"reasoning": reasoning, "reasoning_content": reasoning}
    result |= {k: message[k] for k in ("tool_call_id", "name") if k in message}
    if role == "developer":
        result["tools"] = [developer_tool(t) for t in message.get("tools", [])] or None
    return result


def without_developer(messages: list[Object]) -> list[Object]:
    """Makes developer messages system messages, and merges those if one is not first."""
    for message in messages:
        if message["role"] == "developer":
            message["role"] = "system"
            del message["tools"]
    if all(message["role"] != "system" for message in messages[1:]):
        return messages
    texts = [joined(m["content"]) for m in messages if m["role"] == "system"]
    merged = {"role": "system", "content": "\n\n".join(filter(None, texts))}
    return [merged, *(m for m in messages if m["role"] != "system")]


def variables(template: ChatTemplate, request: Object) -> Object:
    """Returns what the template sees. Raises ValueError for a request that vLLM refuses."""
    generation_prompt = request.get("add_generation_prompt", True)
    if generation_prompt and request.get("continue_final_message"):
        raise ValueError("both add_generation_prompt and continue_final_message")
    if request.get("tools") == []:
        raise ValueError("tools is empty")
    messages = [template_message(m, template.format) for m in request["messages"]]
    known = '"developer"' in template.source or "'developer'" in template.source
    if not known and any(message["role"] == "developer" for message in messages):
        messages = without_developer(messages)
    result: Object = SPECIAL_TOKENS | request.get("chat_template_kwargs", {})
    if effort := request.get("reasoning_effort"):
        result.setdefault("enable_thinking", effort != "none")
        result["reasoning_effort"] = effort
    return result | {
        "messages": messages,
        "tools": [request_tool(tool) for tool in request.get("tools", [])] or None,
        "documents": request.get("documents"),
        "add_generation_prompt": generation_prompt,
    }


def prompt(template: ChatTemplate, request: Object) -> str:
    """Returns the prompt of a request, or raises one of RENDER_ERRORS."""
    seen = variables(template, request)
    if not request.get("continue_final_message"):
        return template.render(seen)
    holder, member = seen["messages"][-1], "content"
    if isinstance(holder[member], list):
        holder, member = holder[member][-1], "text"
    final = holder[member]
    holder[member] += CONTINUE_TAG
    text = template.render(seen)
    end = text.rfind(CONTINUE_TAG.strip())
    if end < 0 or final.strip() not in text:
        raise ValueError("the template does not print the final message")
    return text[:end] if text.startswith(CONTINUE_TAG, end) else text[:end].rstrip()
