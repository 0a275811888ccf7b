"""Part T: real clients at their defaults, at a node whose agents take turns. None may raise an error.

Each sends one turn directly, and one through nginx at its defaults. LiteLLM also runs with the recipe of docs/clients.md, before a second node.
"""

import argparse
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from busy_clients import Clients, list_clients
from end_users import KEY, litellm, settings_of_manual
from harness.checks import Checks, until, want
from harness.processes import Process, ports
from overload import OverloadedNode
from three_nodes import answers, new_parser

PROMPT_TOKENS = 5_000  # a much shorter prompt is never held
# Prompts differ by more than any client adds, so the access log tells the turns apart.
STEP_TOKENS = 100
TOKENS = 20
CALL_SECONDS = 700
# The clients start one by one, so that those which are not held don't take the whole cache.
START_GAP_SECONDS = 6
NGINX_SILENCE_SECONDS = 60
PROVIDERS = ("openai", "hosted_vllm")
# These name ten minutes, and so are held.
HELD = ("OpenAI for Python", "Anthropic for Node", "LangChain for Python, timeout=600")
MODELS = """model_list:
  - model_name: sim
    litellm_params: {model: %s/sim, api_base: "%s/v1", api_key: none}
"""
NGINX = """daemon off; master_process off; user root; pid {0}.nginx-pid; error_log stderr; events {{}}
http {{
  access_log off;
  client_body_temp_path {0}; proxy_temp_path {0}; fastcgi_temp_path {0}; uwsgi_temp_path {0}; scgi_temp_path {0};
  client_body_buffer_size 1m;
  server {{ listen 127.0.0.1:{1}; location = /up {{ return 200; }} location / {{ proxy_pass {2}; }} }}
}}
"""


@contextmanager
def nginx(args: argparse.Namespace, upstream: str) -> Iterator[str]:
    """Runs nginx, which gives up after NGINX_SILENCE_SECONDS, and yields its URL."""
    (port,) = ports(1)
    url, name = f"http://127.0.0.1:{port}", f"nginx-{port}"
    file = Path(args.work, name + ".conf").resolve()
    file.write_text(NGINX.format(file.with_suffix(""), port, upstream))
    proxy = Process(args.work, name)
    proxy.start([args.nginx, "-e", "stderr", "-c", str(file)])
    try:
        until(lambda: answers(url + "/up"), 20, "no nginx")
        yield url
    finally:
        proxy.end()


def send_turn(client: list[str], url: str, prompt_tokens: int) -> None:
    """Wants a whole answer to a new agent's turn."""
    prompt = random.randbytes(8).hex() + " abc" * prompt_tokens
    done = subprocess.run(
        [*client, url, prompt, str(TOKENS), KEY],
        capture_output=True,
        text=True,
        timeout=CALL_SECONDS,
        check=False,
    )
    want(done.returncode == 0 and done.stdout.strip(), done.stderr[-400:] or "no text")


@dataclass
class Turn:
    """One client's request."""

    answer: Future[None]
    node: OverloadedNode
    prompt_tokens: int
    must_be_held: bool
    is_behind_nginx: bool
    held_seconds: float = 0


def check_turn(turn: Turn) -> str:
    """A hold ends when the places rotate, which may be at any time. So only the access log shows it."""
    turn.answer.result()
    holds = [
        line.get("held", 0)
        for line in turn.node.served()
        if 0 <= line.get("prompt_tokens", 0) - turn.prompt_tokens < STEP_TOKENS
    ]
    want(len(holds) == 1, "want one request, got holds of", holds)
    turn.held_seconds = holds[0]
    want(turn.held_seconds > 0 or not turn.must_be_held, "not held")
    return f"answered after a hold of {turn.held_seconds:.0f} s"


def check_hold_outlasts_nginx(turns: list[Turn]) -> str:
    longest = max(turn.held_seconds for turn in turns if turn.is_behind_nginx)
    text = f"{longest:.0f} s"
    want(longest > NGINX_SILENCE_SECONDS, text, "needs no keep-alive")
    return text


def check_still_held(node: OverloadedNode) -> str:
    """Clients that time out shorten the later clients' waits, which would hide a fault."""
    want(
        node.node.admin.metric("kvca_sessions_taking_turns") == 1, "turns have stopped"
    )
    left = node.node.admin.metric("kvca_session_waits_total", reason="client_gone")
    want(left == 0, left, "held clients have left")
    return "no held client has left"


def all_clients(args: argparse.Namespace) -> Clients:
    langchain = [args.langchain, str(Path(__file__).with_name("sdk_call.py"))]
    return list_clients(args.script) | {
        "LangChain for Python": [*langchain, "langchain"],
        "LangChain for Python, timeout=600": [*langchain, "langchain-timeout"],
    }


def main() -> None:
    args = new_parser("script", "litellm", "langchain", "nginx").parse_args()
    checks, clients = Checks(args.report), all_clients(args)
    sdk, recipe = clients["OpenAI for Python"], settings_of_manual("sse_keepalive")
    with ExitStack() as stack, ThreadPoolExecutor(64) as pool:
        nodes = {
            "without flags": OverloadedNode(args.work, args.kvca, args.bench, "sim"),
            "with --client-timeout": OverloadedNode(
                args.work, args.kvca, args.bench, "sim", "--client-timeout=10m"
            ),
        }
        entering = [pool.submit(stack.enter_context, n) for n in nodes.values()]
        plain, stated = nodes.values()

        # Each route has a name, a client, its URL, its node, and whether it must be held.
        routes = []
        for provider in PROVIDERS:
            config = MODELS % (provider, stated.node.base) + recipe
            url = stack.enter_context(litellm(args, config))
            name = f"LiteLLM's {provider}/ by the manual"
            routes.append((name, sdk, url, stated, True))
        for name, client in clients.items():
            routes.append((name, client, plain.node.base, plain, name in HELD))
        for provider in PROVIDERS:
            config = MODELS % (provider, plain.node.base)
            url = stack.enter_context(litellm(args, config))
            routes.append((f"LiteLLM's {provider}/", sdk, url, plain, False))
        for entered in entering:
            entered.result()

        turns: dict[str, Turn] = {}
        for name, client, url, node, must_be_held in routes:
            proxy = stack.enter_context(nginx(args, url))
            for way, entrance in (("directly", url), ("behind nginx", proxy)):
                tokens = PROMPT_TOKENS + STEP_TOKENS * len(turns)
                answer = pool.submit(send_turn, client, entrance, tokens)
                turns[f"{name}, {way}"] = Turn(
                    answer, node, tokens, must_be_held, entrance == proxy
                )
                time.sleep(START_GAP_SECONDS)
        for name, turn in turns.items():
            checks.run(name, check_turn, turn, seconds=CALL_SECONDS)
        checks.run(
            "the longest hold behind nginx",
            check_hold_outlasts_nginx,
            [*turns.values()],
        )
        for name, node in nodes.items():
            checks.run(f"the node {name}", check_still_held, node)
    sys.exit(checks.failed > 0)


if __name__ == "__main__":
    main()
