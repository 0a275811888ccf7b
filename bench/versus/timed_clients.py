"""Clients of the timed engines, which tell a router neither their sessions nor their answers' lengths."""

import json
from dataclasses import dataclass

from mock_clients import Clients

TOOL = {"name": "shell", "parameters": {"type": "object", "properties": {}}}
# vLLM would need a parser for calls, and the engines make none.
TOOL_MEMBERS = {
    "tools": [{"type": "function", "function": TOOL}],
    "tool_choice": "none",
}


@dataclass(frozen=True)
class TimedClients(Clients):
    """The clients of one router."""

    tools: bool  # the requests offer one

    def headers(self, session: int, last: bool) -> dict[str, str]:
        return {}

    def length_members(self, tokens: int) -> str:
        """Return the seed, which timed_executor.py takes for the length."""
        members = {"seed": tokens, **(TOOL_MEMBERS if self.tools else {})}
        return json.dumps(members)[1:-1]
