"""An engine's stand-in for uvicorn. Each chat holds the event loop, as tokenizing a long prompt does."""

import json
import time
from collections.abc import Awaitable, Callable
from typing import Any

Message = dict[str, Any]

HOLD_SECONDS = 0.02
MODELS = {"data": [{"id": "m"}]}
CHOICE = {"message": {"role": "assistant", "content": "Hi"}, "finish_reason": "stop"}


async def app(
    scope: Message,
    receive: Callable[[], Awaitable[Message]],
    send: Callable[[Message], Awaitable[None]],
) -> None:
    """Answer each GET with the list of models, and each POST with a chat's answer."""
    while (await receive()).get("more_body"):
        pass
    is_chat = scope["method"] == "POST"
    if is_chat:
        time.sleep(HOLD_SECONDS)
    body = json.dumps({"choices": [CHOICE]} if is_chat else MODELS).encode()
    headers = [(b"content-type", b"application/json")]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": body})
