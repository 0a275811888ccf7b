"""Part E: coding agents, as npm has them, in front of two nodes. Engines answer with calls of the agents' own tools, in sessions of several
turns. It runs in a network namespace that has loopback only; each agent has an empty environment, dummy keys and a home folder of its own.
What is kept of a request is where it went, never its text."""

import argparse
import hashlib
import http.client
import json
import os
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack
from urllib.parse import urlsplit

from overload import OverloadedNode
from relays import LimitedEngine, SlowEngine

from harness.checks import Checks, until, want
from harness.nodes import Node
from harness.processes import Process

SESSIONS, ENGINES = 3, 4
KEY = "dummy"


def write(path, text):
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "w") as f:
        f.write(text)


class Agent:
    """One program, in the folder where npm has installed it. settings prepares a home folder; run is the command and the environment for one
    text of the user, of which later ones go on with the session."""

    def __init__(self, name, folder):
        self.name, self.folder = name, folder


class Codex(Agent):
    def settings(self, home, base):
        write(f"{home}/.codex/config.toml", f"""
model = "coder"
model_provider = "gw"
check_for_update_on_startup = false
[analytics]
enabled = false
[feedback]
enabled = false
[model_providers.gw]
name = "gw"
base_url = "{base}/v1"
env_key = "GW_KEY"
wire_api = "responses"
""")

    def run(self, base, text, later):
        more = ["resume", "--last"] if later else []
        flags = ["--skip-git-repo-check", "--dangerously-bypass-approvals-and-sandbox"]
        return [f"{self.folder}/node_modules/.bin/codex", "exec", *flags, *more, text], {"GW_KEY": KEY}


class Claude(Agent):
    def settings(self, home, base):
        pass

    def run(self, base, text, later):
        program = f"{self.folder}/node_modules/@anthropic-ai/claude-code-linux-x64/claude"
        return [program, "-p", text, "--allowedTools", "Read,Bash,Write", *(["--continue"] if later else [])], {
            "ANTHROPIC_BASE_URL": base, "ANTHROPIC_API_KEY": KEY, "ANTHROPIC_MODEL": "coder", "ANTHROPIC_DEFAULT_HAIKU_MODEL": "small",
            "DISABLE_TELEMETRY": "1", "DISABLE_ERROR_REPORTING": "1", "DISABLE_AUTOUPDATER": "1",
        }


class OpenCode(Agent):
    def settings(self, home, base):
        limit = {"context": 131072, "output": 8192}
        write(f"{home}/.config/opencode/opencode.json", json.dumps({
            "autoupdate": False, "share": "disabled", "model": "gw/coder", "small_model": "gw/small",
            "provider": {"gw": {
                "npm": "@ai-sdk/openai-compatible", "name": "gw", "options": {"baseURL": base + "/v1", "apiKey": KEY},
                "models": {name: {"name": name, "limit": limit} for name in ("coder", "small")},
            }},
        }))

    def run(self, base, text, later):
        program = f"{self.folder}/node_modules/opencode-linux-x64/bin/opencode"
        return [program, "run", *(["--continue"] if later else []), text], {
            "OPENCODE_DISABLE_AUTOUPDATE": "1", "OPENCODE_DISABLE_MODELS_FETCH": "1", "OPENCODE_DISABLE_LSP_DOWNLOAD": "1",
        }


class Qwen(Agent):
    def settings(self, home, base):
        write(f"{home}/.qwen/settings.json", json.dumps({
            "general": {"disableAutoUpdate": True, "disableUpdateNag": True, "enableAutoUpdate": False},
            "privacy": {"usageStatisticsEnabled": False}, "telemetry": {"enabled": False},
            "security": {"auth": {"selectedType": "openai"}},
        }))

    def run(self, base, text, later):
        return [f"{self.folder}/node_modules/.bin/qwen", "--yolo", *(["--continue"] if later else []), text], {
            "OPENAI_BASE_URL": base + "/v1", "OPENAI_API_KEY": KEY, "OPENAI_MODEL": "coder",
        }


AGENTS = {"codex": (Codex, "/v1/responses"), "claude": (Claude, "/v1/messages"), "opencode": (OpenCode, "/v1/chat/completions"),
          "qwen": (Qwen, "/v1/chat/completions")}


class LoggedCluster:
    """The engines, two nodes in front of them, and what both say of each request."""

    def __init__(self, work, kvca, bench):
        self.work, self.turns_file = work, f"{work}/turns.json"
        for old in ("scripted.log", "node-1.access", "node-2.access"):
            if os.path.exists(f"{work}/{old}"):
                os.unlink(f"{work}/{old}")
        self.engines = Process(work, "scripted").start([bench, "scripted", "-backends", str(ENGINES), "-turns", self.turns_file])
        _, urls = until(self.urls, 20, "the engines do not start")
        self.names = {url: f"e{i}" for i, url in enumerate(urls)}
        backends = [x for url, name in self.names.items() for x in ("--backend", f"{name}={url}")]
        self.nodes = [Node(work, f"node-{i}", kvca) for i in (1, 2)]
        for n in self.nodes:
            n.log_file = f"{work}/{n.name}.access"
            n.run(self.nodes[0].join_flag(), "--access-log", n.log_file, *backends)
        for n in self.nodes:
            n.ready()

    def urls(self):
        with open(self.engines.log) as f:
            lines = [line.strip() for line in f if line.startswith("http://")]
        return lines if len(lines) == ENGINES else None

    def turns(self):
        """The requests that offer tools, in the order in which engines got them: others only ask for titles and the like."""
        with open(self.turns_file) as f:
            turns = [json.loads(line) for line in f]
        return [t | {"engine": self.names[t["engine"]]} for t in turns if t["tools"]]

    def served(self):
        return [json.loads(line) for n in self.nodes for line in open(n.log_file)]

    def end(self):
        return [p.end() for p in (*self.nodes, self.engines)]


class LongAnswer:
    """An answer that streams from one engine until it is ended."""

    mark = "long-answer-"

    def __init__(self, node, engine):
        # A new prompt goes to whichever engine is least busy, so the answers that miss keep theirs busy until one has hit.
        with ExitStack() as misses:
            self.find(node, engine, misses)
        self.bytes, self.over = 0, False
        threading.Thread(target=self.read, daemon=True).start()

    def find(self, node, engine, misses):
        for i in range(100):
            body = {"model": "coder", "stream": True, "messages": [{"role": "user", "content": f"{engine} {i}\nSCRIPT /long long"}]}
            self.connection = http.client.HTTPConnection("127.0.0.1", urlsplit(node.base).port, timeout=30)
            self.connection.request("POST", "/v1/chat/completions", json.dumps(body), {
                "Content-Type": "application/json", "X-Request-Id": f"{self.mark}{engine}-{i}",
            })
            self.answer = self.connection.getresponse()
            if self.answer.headers["X-KVCA-Backend"] == engine:
                return
            misses.callback(self.answer.close)
            misses.callback(self.connection.close)
        raise AssertionError(f"no long answer came to {engine}")

    def read(self):
        try:
            while piece := self.answer.read1(1 << 16):
                self.bytes += len(piece)
        except (OSError, ValueError, AttributeError, http.client.HTTPException):
            pass
        self.over = True

    def close(self):
        if self.connection.sock:
            self.connection.sock.close()
        self.answer.close()


class Session:
    """One session of an agent, in a folder and with a home of its own."""

    def __init__(self, agent, fleet, homes, number):
        self.agent, self.fleet, self.number, self.runs = agent, fleet, number, 0
        self.folder = f"{homes}/{agent.name}-{number}"
        write(f"{self.folder}/project/notes.txt", "Nothing of note.\n")

    def say(self, steps: str, base: str = "", seconds: float = 90, **variables: str) -> None:
        """Has the agent act on one text of the user, at that URL or else through the other node than before. variables override its own."""
        base = base or self.fleet.nodes[(self.number + self.runs) % 2].base
        home, project = f"{self.folder}/home", f"{self.folder}/project"
        os.makedirs(home, exist_ok=True)
        self.agent.settings(home, base)
        command, env = self.agent.run(base, f"SCRIPT {project} {steps}", self.runs > 0)
        self.runs += 1
        env = {"PATH": "/usr/local/bin:/usr/bin:/bin", "TERM": "dumb", "LANG": "C.UTF-8", "HOME": home, **env, **variables}
        with open(f"{self.fleet.work}/{self.agent.name}-{self.number}-{self.runs}.log", "w") as log:
            code = subprocess.run(command, cwd=project, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, timeout=seconds).returncode
        want(code == 0, f"{self.agent.name} ended with {code}: see {log.name}")

    def turns(self):
        """The turns of the agent itself. Its helpers offer other tools: each number of them is a line of its own."""
        return [t for t in self.fleet.turns() if t["session"] == f"{self.folder}/project"]


def side_by_side(sessions: list[Session], steps: str, base: str = "", seconds: float = 90) -> None:
    faults = []

    def run(s):
        try:
            s.say(steps, base, seconds)
        except Exception as fault:
            faults.append(fault)

    threads = [threading.Thread(target=run, args=(s,)) for s in sessions]
    for t in threads:
        t.start()
    for t in threads:
        t.join()
    if faults:
        raise faults[0]


def kept(sessions, since):
    """How many follow-ups went to the engine that served the turn before."""
    stayed = followed = 0
    for s, begun in zip(sessions, since):
        turns = s.turns()
        want(len(turns) >= begun + 3, f"only {len(turns) - begun} turns came: the agent did not go through its steps")
        last = {}
        for i, t in enumerate(turns):
            if t["tools"] in last and i >= begun:
                followed += 1
                stayed += last[t["tools"]] == t["engine"]
            last[t["tools"]] = t["engine"]
    want(stayed >= 0.98 * followed, f"only {stayed} of {followed} follow-ups stayed")
    return f"{stayed} of {followed} follow-ups on the engine of the turn before"


def idle(sessions):
    side_by_side(sessions, "read run write")
    side_by_side(sessions, "run read")
    return kept(sessions, [0] * len(sessions))


def busy(sessions):
    """The same once more, while a long answer streams from each session's engine."""
    begun = [len(s.turns()) for s in sessions]
    engines = sorted({s.turns()[-1]["engine"] for s in sessions})
    answers = [LongAnswer(sessions[0].fleet.nodes[0], e) for e in engines]
    try:
        side_by_side(sessions, "run read write")
        want(all(a.bytes and not a.over for a in answers), "a long answer ended early")
    finally:
        for a in answers:
            a.close()
    return f"{kept(sessions, begun)}; busy: {', '.join(engines)}"


def late(session: Session) -> str:
    """Each stream begins with keep-alives. An agent that can't read them fails, or asks again."""
    fleet = session.fleet
    node = Node(fleet.work, "node-late", fleet.nodes[0].kvca)
    with SlowEngine(urlsplit(next(iter(fleet.names))).port, seconds=3) as slow:
        try:
            node.run("--backend", slow.url, "--stream-keepalive", "1s").ready()
            session.say("read", node.base)
        finally:
            node.end()
    tools = [t["tools"] for t in session.turns()]
    want(tools.count(tools[0]) == 2, f"turns with {tools} tools, want two of the agent itself")
    return "a call of a tool and an answer, without a retry"


def through_dead_model(session: Session, listed: bool) -> str:
    """Claude Code's model is down, its first fallback is too short, and its shell has the vendor's key beside the gateway's.

    listed says whether the fallbacks list their contexts. If not, the first one has to refuse.
    """
    work, port = session.fleet.work, urlsplit(next(iter(session.fleet.names))).port
    ours, vendors = "gateway-key", "sk-ant-vendor-key"
    write(f"{work}/agent-keys.yaml", json.dumps({"tenants": [{"name": "acme", "keys": ["sha256:" + hashlib.sha256(ours.encode()).hexdigest()]}]}))
    node = Node(work, "node-fallback", session.fleet.nodes[0].kvca)
    with (
        LimitedEngine(port, "large", 131072) as dead,
        LimitedEngine(port, "short", 4096, listed) as short,
        LimitedEngine(port, "coder", 131072, listed) as long,
    ):
        backends = [word for engine in (dead, short, long) for word in ("--backend", engine.url)]
        try:
            node.run(*backends, "--fallback", "large=short", "--fallback", "large=coder", "--keys-file", f"{work}/agent-keys.yaml").ready()
            dead.server_close()
            models = {"ANTHROPIC_MODEL": "large", "ANTHROPIC_DEFAULT_HAIKU_MODEL": "large"}
            session.say("read run write", node.base, ANTHROPIC_AUTH_TOKEN=ours, ANTHROPIC_API_KEY=vendors, **models)
        finally:
            node.end()
    turns = len(session.turns())
    want(turns >= 4, f"only {turns} turns came: the agent did not go through its steps")
    want(bool(short.refusals) != listed, f"the short fallback refused {short.refusals} requests")
    want(not any(key in text for text in short.headers + long.headers for key in (ours, vendors)), "a client's key reached an engine")
    return f"{turns} turns at the second fallback, after {short.refusals} refusals of the first"


def on_short_context(session: Session) -> str:
    """The manual's settings let Claude Code work where prompt and max_tokens together must fit into 40,960 tokens."""
    fleet = session.fleet
    node = Node(fleet.work, "node-short", fleet.nodes[0].kvca)
    settings = {"CLAUDE_CODE_MAX_CONTEXT_TOKENS": "40960", "CLAUDE_CODE_MAX_OUTPUT_TOKENS": "4096", "ENABLE_TOOL_SEARCH": "false"}
    with LimitedEngine(urlsplit(next(iter(fleet.names))).port, "coder", 40960) as engine:
        try:
            node.run("--backend", engine.url, "--alias", "small=coder").ready()
            session.say("read run write", node.base, **settings)
        finally:
            node.end()
    turns = len(session.turns())
    want(turns >= 4 and not engine.refusals, f"{turns} turns and {engine.refusals} refusals")
    return f"{turns} turns without a refusal"


def taking_turns(sessions: list[Session], bench: str) -> str:
    """The agents work through a node without flags, beside more simulated agents than its engine can cache."""
    fleet = sessions[0].fleet
    with OverloadedNode(fleet.work, fleet.nodes[0].kvca, bench, "coder,small") as overloaded:
        side_by_side(sessions, "read write", overloaded.node.base, seconds=1500)
        seen = [overloaded.holds_of(s.agent.name, AGENTS[s.agent.name][1], turns=3) for s in sessions]
        return "; ".join([*seen, overloaded.no_hold_of_impatient()])


def unfailed(fleet):
    """No request of an agent may have failed. Paths that no engine has are left out: Claude Code asks for one at each start."""
    lines = [r for r in fleet.served() if r["endpoint"] != "other" and not r["request_id"].startswith(LongAnswer.mark)]
    bad = [f"{r['method']} {r['endpoint']} {r['status']} {r.get('code', '')}" for r in lines if r["status"] >= 400]
    want(not bad, f"{len(bad)} of {len(lines)} requests failed:", *bad[:5])
    return f"{len(lines)} requests by two nodes"


def main():
    p = argparse.ArgumentParser()
    p.add_argument("--kvca", required=True)
    p.add_argument("--bench", required=True)
    p.add_argument("--work", required=True)
    p.add_argument("--report", required=True)
    p.add_argument("--agent", action="append", default=[], help="NAME=FOLDER, where npm has installed it")
    a = p.parse_args()
    work, checks = os.path.abspath(a.work), Checks(a.report)
    fleet = LoggedCluster(work, os.path.abspath(a.kvca), os.path.abspath(a.bench))
    # Not below the work folder: agents look for settings and a repository in the folders above. Their transcripts go with it.
    with tempfile.TemporaryDirectory(prefix="kvca-agents-", ignore_cleanup_errors=True) as homes:
        patient = []
        for spec in a.agent:
            name, _, folder = spec.partition("=")
            kind, api = AGENTS[name]
            agent = kind(name, os.path.abspath(folder))
            sessions = [Session(agent, fleet, homes, i) for i in range(SESSIONS)]
            checks.run(f"{name} on `{api}`, {SESSIONS} sessions at once, idle engines", idle, sessions, seconds=300)
            checks.run(f"{name}, a long answer streams from the sessions' engines", busy, sessions, seconds=200)
            checks.run(f"{name}, keep-alives before each answer", late, Session(agent, fleet, homes, SESSIONS), seconds=120)
            if name in ("claude", "codex"):
                patient.append(Session(agent, fleet, homes, SESSIONS + 4))
            if name == "claude":
                skips, refused, short = (Session(agent, fleet, homes, SESSIONS + i) for i in (1, 2, 3))
                checks.run("claude with two keys, a dead model and two fallbacks", through_dead_model, skips, True, seconds=120)
                checks.run("claude, the same with fallbacks that list no context", through_dead_model, refused, False, seconds=120)
                checks.run("claude, a context of 40,960 that counts max_tokens", on_short_context, short, seconds=120)
        if patient:
            checks.run("agents take turns at a node without flags", taking_turns, patient, os.path.abspath(a.bench), seconds=1300)
    checks.run("no failed request", unfailed, fleet)
    want(all(fleet.end()), "a process did not end by itself")
    sys.exit(bool(checks.failed))


if __name__ == "__main__":
    main()
