"""Clients of the timed engines, which never tell their answers' lengths, and name sessions only to routers that are set up for it."""

import zlib
from dataclasses import dataclass

from client import SILENCE_SECONDS
from mock_clients import Clients
from tuned import TUNED, program_context
from workloads import KVCA_NAMED

# Every router is told the clients' timeout, as the SDKs of OpenAI and Anthropic tell it.
SDK_HEADERS = {"X-Stainless-Timeout": str(SILENCE_SECONDS)}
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
        tuned = TUNED.get(self.router)
        named = tuned.names_sessions if tuned else self.router == KVCA_NAMED
        name = {"X-Session-Id": self.session_name(session)} if named else {}
        return SDK_HEADERS | name

    def session_name(self, session: int) -> str:
        """Return a name that differs by the workload's seed, so that a hash has other luck with each."""
        first_prompt = "".join(self.scripts[session].prompts[0])
        return f"session-{session}-{zlib.crc32(first_prompt.encode()):08x}"

    def members(self, session: int, last: bool, tokens: int) -> dict[str, object]:
        """timed_executor.py takes the seed for the length."""
        members = {"seed": tokens, **(TOOL_MEMBERS if self.tools else {})}
        if self.router in TUNED and TUNED[self.router].describes_turns:
            members |= program_context(self.session_name(session), last)
        return members
