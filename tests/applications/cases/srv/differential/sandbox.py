"""Generates a process as servers fork one for a stranger: it has flows to the outside, and has lowered its limits."""

import itertools
import marshal
import os
import resource
import select
import signal
import socket
import struct
import time

import tasks
from case import Case
from kernel import PAGE, attempt, fetch, read

# outside.py
PEER = "10.99.0.254", 5684
PATIENCE_S = 90
PROTOCOLS = {"tcp": (socket.SOCK_STREAM, 0), "udp": (socket.SOCK_DGRAM, 0), "icmp": (socket.SOCK_DGRAM, 1)}
LIMITS = "FSIZE", "NPROC", "SIGPENDING", "MEMLOCK", "MSGQUEUE", "CORE"
SIGNAL = 40


class Flow:
    def __init__(self, protocol):
        self.protocol, self.numbers, self.addresses = protocol, itertools.count(), set()
        self.socket = socket.socket(socket.AF_INET, *PROTOCOLS[protocol])
        self.socket.connect(PEER)
        assert self.exchange() != "no answer", protocol

    def exchange(self):
        """Returns all addresses that the peer has seen. It uses select(2), because RLIMIT_NOFILE bounds poll(2)."""
        message, deadline = b"%08d" % next(self.numbers), time.monotonic() + PATIENCE_S
        header = struct.pack("B7x", 8) if self.protocol == "icmp" else b""
        while time.monotonic() < deadline:
            self.socket.send(header + message)
            # A move drops the datagrams that are unread.
            while select.select([self.socket], [], [], PATIENCE_S if self.protocol == "tcp" else 1)[0]:
                number, *address = self.socket.recv(100)[len(header) :].split()
                self.addresses.update(address)
                if number == message and address:
                    return sorted(self.addresses)
        return "no answer"


def lower_limits(case):
    size = int(read("/proc/self/statm").split()[0]) * PAGE
    if case.maybe("unprivileged"):
        os.setresuid(1000, 1000, 1000)
    elif case.maybe("AS", 2):
        resource.setrlimit(resource.RLIMIT_AS, (size, resource.RLIM_INFINITY))
    if case.maybe("DATA"):
        resource.setrlimit(resource.RLIMIT_DATA, (size, size))
    resource.setrlimit(resource.RLIMIT_NOFILE, [case.pick("NOFILE", 0, 0, 1, 7, 500)] * 2)
    for name in LIMITS:
        if case.maybe(name, 2):
            resource.setrlimit(getattr(resource, f"RLIMIT_{name}"), (0, 0))


def serve(name, fixed, _):
    case = Case("sandbox", name, fixed)
    flows = [Flow(protocol) for protocol in case.pick("protocols", "tcp|udp|icmp").split("|")]
    for flow in flows:
        case.look(flow.protocol, flow.exchange)
    # Connection tracking forgets other flows after 30 s of silence.
    busy = [flow for flow in flows if flow.protocol != "tcp" or case.maybe("busy-tcp", 2)]
    pause_s = case.pick("pause", 0.1, 3, 3)
    signal.pthread_sigmask(signal.SIG_BLOCK, [SIGNAL, signal.SIGXFSZ])
    for _ in range(2):
        os.kill(os.getpid(), SIGNAL)
    (timer,) = fetch("i", "timer_create", time.CLOCK_MONOTONIC, 0, ...)
    case.look("timer", fetch, "4l", "timer_gettime", timer, ...)
    case.look("limits", lambda: {number: resource.getrlimit(number) for number in range(16)})
    case.use("signals", tasks.take_signals, [SIGNAL, signal.SIGXFSZ])
    # The gaps in this ballast serve later allocations, when the address space may not grow.
    ballast = [bytes(size) for size in range(0, 2000, 16) for _ in range(20)] + [bytes(60_000) for _ in range(8)]
    del ballast[:-1]
    lower_limits(case)
    answer = {}
    while True:
        os.write(1, marshal.dumps(answer))
        while not select.select([0], [], [], pause_s)[0]:
            for flow in busy:
                attempt(flow.exchange)
        answer = {name: case.observe(case.looks if os.read(0, 4) == b"look" else case.uses)}
