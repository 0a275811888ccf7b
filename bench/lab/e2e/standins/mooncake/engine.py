"""Copies KV bytes between two SGLang engines over loopback TCP, in place of RDMA.

Rooms, the bootstrap server and the timeouts stay SGLang's own.
"""

import ctypes
import socket
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import BinaryIO

HOST = "127.0.0.1"
HEAD = struct.Struct("<QQ")  # the address and the length of one piece
TIMEOUT_SECONDS = 30
OK, FAILED = 0, -1


class TransferEngine:
    """The methods that SGLang calls. Each returns OK or FAILED."""

    def __init__(self) -> None:
        self.buffers: dict[int, int] = {}  # lengths by address
        self.listener = socket.create_server((HOST, 0))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        """Take one transfer after another. One that fails gets no confirmation."""
        while True:
            peer, _ = self.listener.accept()
            peer.settimeout(TIMEOUT_SECONDS)
            failures = suppress(OSError, ValueError, struct.error)
            with failures, peer, peer.makefile("rb") as stream:
                self.receive(stream)
                peer.sendall(b"k")

    def receive(self, stream: BinaryIO) -> None:
        """Write pieces to memory. Raise ValueError for one outside the registered buffers."""
        while head := stream.read(HEAD.size):
            to, size = HEAD.unpack(head)
            if not any(at <= to <= at + n - size for at, n in self.buffers.items()):
                raise ValueError(f"{size} bytes at {to:#x}: want a registered buffer")
            data = stream.read(size)
            ctypes.memmove(to, data, len(data))

    def batch_transfer_sync_write(
        self, session: str, sources: list[int], targets: list[int], sizes: list[int]
    ) -> int:
        """Send pieces of this process's memory to the engine at HOST:PORT."""
        address = (HOST, int(session.rpartition(":")[2]))
        try:
            with socket.create_connection(address, TIMEOUT_SECONDS) as peer:
                for source, to, size in zip(sources, targets, sizes, strict=True):
                    peer.sendall(HEAD.pack(to, size) + ctypes.string_at(source, size))
                peer.shutdown(socket.SHUT_WR)
                return OK if peer.recv(1) else FAILED
        except OSError:
            return FAILED

    def transfer_sync_write(self, session: str, source: int, to: int, size: int) -> int:
        """Send one piece."""
        return self.batch_transfer_sync_write(session, [source], [to], [size])

    def batch_register_memory(self, addresses: list[int], sizes: list[int]) -> int:
        """Let other engines write to these buffers."""
        self.buffers.update(zip(addresses, sizes, strict=True))
        return OK

    def register_memory(self, address: int, size: int) -> int:
        """Let other engines write to one buffer."""
        return self.batch_register_memory([address], [size])

    def get_rpc_port(self) -> int:
        """Return the port that takes transfers."""
        return int(self.listener.getsockname()[1])

    def __getattr__(self, name: str) -> Callable[..., int]:
        """Let every other call, which sets up hardware, succeed."""
        return lambda *_args, **_options: OK
