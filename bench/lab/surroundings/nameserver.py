"""A name server for one zone, which can be made to fail."""

import socket
import struct
import threading

A, AAAA, SRV = 1, 28, 33


def encode(name):
    return b"".join(bytes([len(p)]) + p.encode() for p in name.rstrip(".").split(".")) + b"\0"


class NameServer:
    """Answers at an address. mode is "works", "silent" or "failing": then it says SERVFAIL for names of its zone, and that others don't exist, as a
    forwarder does whose upstream is down."""

    def __init__(self, address, zone, hosts, services):
        self.zone, self.hosts, self.services, self.mode, self.asked = zone, hosts, services, "works", 0
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((address, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        while True:
            packet, client = self.socket.recvfrom(4096)
            self.asked += 1
            if self.mode != "silent":
                self.socket.sendto(self.answer(packet), client)

    def answer(self, packet):
        labels, at = [], 12
        while packet[at]:
            labels.append(packet[at + 1 : at + 1 + packet[at]].decode().lower())
            at += 1 + packet[at]
        question, (kind,) = packet[12 : at + 5], struct.unpack("!H", packet[at + 1 : at + 3])
        name = ".".join(labels)
        records, code = [], 0
        if not name.endswith("." + self.zone):
            code = 3
        elif self.mode == "failing":
            code = 2
        elif kind == SRV and name in self.services:
            records = [struct.pack("!HHH", 0, 0, port) + encode(target) for target, port in self.services[name]]
        elif name not in self.hosts and name not in self.services:
            code = 3
        elif kind == A:
            records = [socket.inet_aton(a) for a in self.hosts.get(name, [])]
        header = packet[:2] + struct.pack("!HHHHH", 0x8580 | code, 1, len(records), 0, 0)
        return header + question + b"".join(b"\xc0\x0c" + struct.pack("!HHIH", kind, 1, 5, len(r)) + r for r in records)
