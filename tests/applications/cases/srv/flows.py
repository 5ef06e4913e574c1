"""Both ends of every kind of flow to the outside: `flows.py` in a container, and `flows.py CONTAINER` as its peer.

The peer reads lines of a verb and the name of a set of flows, and passes them to the container with a new number:

    open SET      creates the sockets; TCP sends its SYN
    stream SET    each flow sends the number ten times a second from now on
    once SET      each flow sends the number once, and then nothing

It prints a JSON object with the address from which each flow has sent that number, or with what is missing.
"""

import contextlib
import json
import socket
import struct
import sys
import threading
import time

PEER = "10.99.0.254", 5004
PATIENCE_S = 90
KINDS = "tcp", "udp-connected", "udp-unconnected", "udp-fragmented", "icmp"
NAMES = [f"{kind}/{way}" for kind in KINDS for way in ("answered", "one-way")]
SIZE = 64


def repeat(step, *arguments):
    def run():
        while True:
            step(*arguments)

    threading.Thread(target=run, daemon=True).start()


def wait(is_done):
    deadline = time.monotonic() + PATIENCE_S
    while not is_done() and time.monotonic() < deadline:
        time.sleep(0.05)


class Flow:
    def __init__(self, name):
        self.name, self.kind, self.heard = name, name.split("/")[0], b""
        self.socket = socket.socket(
            type=(socket.SOCK_STREAM if self.kind == "tcp" else socket.SOCK_DGRAM) | socket.SOCK_NONBLOCK,
            proto=socket.IPPROTO_ICMP if self.kind == "icmp" else 0,
        )
        if self.kind != "udp-unconnected":
            self.socket.connect_ex(PEER)

    def send(self, number):
        header = struct.pack("B7x", 8) if self.kind == "icmp" else b""
        message = header + f"{self.name} <{number}>".encode().ljust(4000 if self.kind == "udp-fragmented" else SIZE)
        with contextlib.suppress(OSError):
            if self.kind == "udp-unconnected":
                self.socket.sendto(message, PEER)
            else:
                self.socket.send(message)

    def lacks_answer(self, number):
        with contextlib.suppress(OSError):
            while answer := self.socket.recv(4096):
                self.heard = self.heard[-4096:] + answer
        return self.name.endswith("/answered") and f"<{number}>".encode() not in self.heard


def container():
    sets, streams, lock = {}, {}, threading.Lock()

    def stream():
        with lock:
            for name, number in streams.items():
                for flow in sets[name]:
                    flow.lacks_answer(number)
                    flow.send(number)
        time.sleep(0.1)

    def obey(verb, name, number):
        def unanswered():
            with lock:
                return [flow.name for flow in sets[name] if flow.lacks_answer(number)]

        with lock:
            if verb == "open":
                sets[name] = [Flow(one) for one in NAMES]
                return []
            streams[name] = number
            if verb == "once":
                del streams[name]
                for flow in sets[name]:
                    flow.send(number)
        wait(lambda: not unanswered())
        return unanswered()

    repeat(stream)
    listener = socket.create_server(("", 7000))
    while True:
        with listener.accept()[0] as control:
            for line in control.makefile():
                control.sendall(json.dumps(obey(*line.split())).encode() + b"\n")


def peer(address):
    senders = {}

    def wants_answer(message, host, port):
        name, number = message.decode().split()
        senders.setdefault(number, {}).setdefault(name, f"{host}:{port}")
        return name.endswith("/answered")

    def connection(one, sender):
        while message := one.recv(SIZE, socket.MSG_WAITALL):
            if wants_answer(message, *sender):
                one.sendall(message)

    def tcp(listener):
        threading.Thread(target=connection, args=listener.accept(), daemon=True).start()

    def udp(one):
        message, sender = one.recvfrom(SIZE)
        if wants_answer(message, *sender):
            one.sendto(message, sender)

    def icmp(one):
        packet, (host, _) = one.recvfrom(2000)
        if packet[20] == 8 and wants_answer(packet[28:], host, int.from_bytes(packet[24:26], "big")):
            one.sendto(struct.pack("!HH", 0, -int.from_bytes(packet[24:], "big") % 0xFFFF) + packet[24:], (host, 0))

    def ask(line, number):
        seen = senders.setdefault(f"<{number}>", {})
        control.sendall(f"{line} {number}\n".encode())
        unanswered = json.loads(answers.readline())
        if line.startswith("open"):
            return {}
        wait(lambda: unanswered or len(seen) == len(NAMES))
        return dict.fromkeys(NAMES, "nothing arrives") | seen | dict.fromkeys(unanswered, "no answer")

    repeat(tcp, socket.create_server(PEER))
    for step, kind, protocol in (udp, socket.SOCK_DGRAM, 0), (icmp, socket.SOCK_RAW, socket.IPPROTO_ICMP):
        one = socket.socket(type=kind, proto=protocol)
        one.bind(PEER)
        repeat(step, one)
    control = socket.create_connection((address, 7000), 2 * PATIENCE_S)
    answers = control.makefile()
    for number, line in enumerate(sys.stdin):
        print(json.dumps(ask(line.strip(), number)), flush=True)


if len(sys.argv) > 1:
    peer(sys.argv[1])
else:
    container()
