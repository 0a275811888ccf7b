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
from pathlib import Path

from busy_clients import Clients, list_clients
from checks import Checks, until, want
from end_users import KEY, litellm, settings_of_manual
from node import Process, ports
from overload import OverloadedNode
from three_nodes import answers, new_parser

PROMPT_TOKENS = 5_000  # a much shorter prompt is never held
TOKENS = 20
CALL_SECONDS = 500
# The clients start one by one, so that those which are not held don't take the whole cache.
START_GAP_SECONDS = 6
# Without a hold, a turn takes a few seconds.
HELD_SECONDS = 30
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
    """Runs nginx, which gives up after 60 s of silence, and yields its URL."""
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


def send_turn(client: list[str], url: str) -> float:
    """Wants a whole answer to a new agent's turn, and returns its seconds."""
    prompt = random.randbytes(8).hex() + " abc" * PROMPT_TOKENS
    began = time.monotonic()
    done = subprocess.run(
        [*client, url, prompt, str(TOKENS), KEY],
        capture_output=True,
        text=True,
        timeout=CALL_SECONDS,
        check=False,
    )
    want(done.returncode == 0 and done.stdout.strip(), done.stderr[-400:] or "no text")
    return time.monotonic() - began


def check_turn(turn: Future[float], is_held: bool) -> str:
    seconds = turn.result()
    want(seconds > HELD_SECONDS or not is_held, f"not held: {seconds:.0f} s")
    return f"answered after {seconds:.0f} s"


def check_still_held(node: OverloadedNode) -> str:
    """Turns stop once held clients leave, which would spare the later clients."""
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
        plain, stated = (n.node.base for n in nodes.values())

        # Each route has a name, a client, its URL, and whether it must be held.
        routes = []
        for provider in PROVIDERS:
            config = MODELS % (provider, stated) + recipe
            url = stack.enter_context(litellm(args, config))
            routes.append((f"LiteLLM's {provider}/ by the manual", sdk, url, True))
        routes += [(name, c, plain, name in HELD) for name, c in clients.items()]
        for provider in PROVIDERS:
            url = stack.enter_context(litellm(args, MODELS % (provider, plain)))
            routes.append((f"LiteLLM's {provider}/", sdk, url, False))
        for node in entering:
            node.result()

        turns = {}
        for name, client, url, is_held in routes:
            proxy = stack.enter_context(nginx(args, url))
            for way, entrance in (("directly", url), ("behind nginx", proxy)):
                turn = pool.submit(send_turn, client, entrance)
                turns[f"{name}, {way}"] = turn, is_held
                time.sleep(START_GAP_SECONDS)
        for name, (turn, is_held) in turns.items():
            checks.run(name, check_turn, turn, is_held, seconds=CALL_SECONDS)
        for name, overloaded in nodes.items():
            checks.run(f"the node {name}", check_still_held, overloaded)
    sys.exit(checks.failed > 0)


if __name__ == "__main__":
    main()
