"""A TCP connection that a check can cut, such as the one for an engine's KV events."""

import socket
import threading

from harness.processes import ports


class Wire:
    """A wire that can be cut: it forwards TCP connections to a port, as long as it is whole."""

    def __init__(self, target: int) -> None:
        self.target = target
        self.whole = True
        self.ends: set[socket.socket] = set()
        self.lock = threading.Lock()
        self.server = socket.create_server(("127.0.0.1", ports(1)[0]))
        self.port = self.server.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            near, _ = self.server.accept()
            try:
                if not self.whole:
                    raise OSError("cut")
                far = socket.create_connection(("127.0.0.1", self.target), timeout=5)
                far.settimeout(None)
            except OSError:
                near.close()
                continue
            with self.lock:
                self.ends |= {near, far}
            for a, b in ((near, far), (far, near)):
                threading.Thread(target=self.copy, args=(a, b), daemon=True).start()

    def copy(self, a: socket.socket, b: socket.socket) -> None:
        try:
            while data := a.recv(1 << 16):
                b.sendall(data)
        except OSError:
            pass
        self.close(a, b)

    def close(self, *ends: socket.socket) -> None:
        for end in ends:
            try:
                end.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass
            end.close()
        with self.lock:
            self.ends -= set(ends)

    def cut(self) -> None:
        self.whole = False
        with self.lock:
            ends = list(self.ends)
        self.close(*ends)

    def mend(self) -> None:
        self.whole = True
