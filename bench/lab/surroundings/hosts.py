"""A network namespace with the addresses of the manual's examples, and the processes in it."""

import http.client
import json
import os
import signal
import subprocess
import threading
import time

KVCA, FAKE = os.path.abspath("bin/kvca"), os.path.abspath("bin/bench")
ADDRESSES = [f"10.0.0.{n}/32" for n in (*range(1, 4), *range(11, 15), 52, 53)]


def run_inside(name, command, resolv=""):
    """Runs a command in a namespace of its own, which ends with it, and returns its exit status."""
    space = f"kvca-{name}-{os.getpid()}"
    etc = f"/etc/netns/{space}"
    os.makedirs(etc)
    with open(f"{etc}/resolv.conf", "w") as f:
        f.write(resolv)
    try:
        subprocess.run(["ip", "netns", "add", space], check=True)
        subprocess.run(["ip", "-n", space, "link", "set", "lo", "up"], check=True)
        for address in ADDRESSES:
            subprocess.run(["ip", "-n", space, "addr", "add", address, "dev", "lo"], check=True)
        return subprocess.run(["ip", "netns", "exec", space, *command]).returncode
    finally:
        subprocess.run(["ip", "netns", "del", space])
        os.remove(f"{etc}/resolv.conf")
        os.rmdir(etc)


class Processes:
    """Processes with their logs in a folder. Leaving the context ends them."""

    def __init__(self, folder):
        self.folder, self.running = folder, {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for p in self.running.values():
            p.terminate()
        for p in self.running.values():
            try:
                p.wait(15)
            except subprocess.TimeoutExpired:
                p.kill()
                p.wait()

    def start(self, name, *command):
        with open(self.log_path(name), "ab") as log:
            self.running[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def stop(self, name):
        self.running[name].send_signal(signal.SIGTERM)

    def log_path(self, name):
        return os.path.join(self.folder, name + ".log")

    def log(self, name):
        with open(self.log_path(name)) as f:
            return f.read()


def ask(host, port, method, path, body=None, timeout=60):
    """One request on a connection of its own: status and whole body."""
    connection = http.client.HTTPConnection(host, port, timeout=timeout)
    try:
        connection.request(method, path, body, {"Content-Type": "application/json"} if body else {})
        answer = connection.getresponse()
        return answer.status, answer.read()
    finally:
        connection.close()


def until(what, check, seconds=60):
    """Waits until check returns something true, and returns that."""
    end, last = time.monotonic() + seconds, None
    while time.monotonic() < end:
        try:
            if last := check():
                return last
        except (OSError, http.client.HTTPException, ValueError) as fault:
            last = fault
        time.sleep(0.2)
    raise SystemExit(f"not within {seconds} s: {what} (last: {last!r})")


def status(n):
    """What node n says of its cluster."""
    return json.loads(ask(f"127.0.0.{n}", 8081, "GET", "/cluster/status")[1])


def whole(nodes, backends):
    """Whether each node sees all others, and all backends healthy."""
    seen = [status(n) for n in nodes]
    return all(sum(m["state"] == "alive" for m in s["members"]) == len(nodes) for s in seen) and all(
        sorted(b["id"] for b in s["backends"] if b["health"] == "healthy") == sorted(backends) for s in seen
    )


class Traffic:
    """Conversations of some clients, each with the gateways in turn; every other answer is streamed."""

    def __init__(self, gateways, clients, pause):
        self.gateways, self.pause, self.over = gateways, pause, threading.Event()
        self.served, self.failures = 0, []
        self.lock = threading.Lock()
        self.threads = [threading.Thread(target=self.talk, args=(i,), daemon=True) for i in range(clients)]
        for t in self.threads:
            t.start()

    def talk(self, client):
        messages, turn = [], 0
        while not self.over.is_set():
            host, port = self.gateways[(client + turn) % len(self.gateways)]
            messages = messages[-20:] + [{"role": "user", "content": f"client {client} turn {turn} " + "words " * 100}]
            body = json.dumps({"model": "fake", "stream": turn % 2 == 1, "messages": messages}, separators=(",", ":"))
            try:
                code, text = ask(host, port, "POST", "/v1/chat/completions", body)
                good = code == 200 and (b"[DONE]" in text if turn % 2 else b"choices" in text)
                fault = "" if good else f"{code} {text[:200]!r}"
            except (OSError, http.client.HTTPException) as e:
                fault = repr(e)
            with self.lock:
                if fault:
                    self.failures.append(f"{time.strftime('%H:%M:%S')} {host}:{port} {fault}")
                else:
                    self.served += 1
            messages.append({"role": "assistant", "content": "yes"})
            turn += 1
            self.over.wait(self.pause * (0.5 + (client * 7 + turn * 3) % 10 / 10))

    def end(self):
        self.over.set()
        for t in self.threads:
            t.join(70)
        return f"{self.served} requests served, {len(self.failures)} failed" + "".join(f"\n  {f}" for f in self.failures[:10])
