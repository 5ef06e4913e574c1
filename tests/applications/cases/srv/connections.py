"""Connections that are closed, not accepted yet or failed. Each case reaches its state, yields for a move, and checks the end.

Without arguments this is the server, which runs the calls that it is sent. With the server's address it is a client, which
answers `begin`, `end` and `reuse`. The server is also its own client, at each of its addresses.
"""

import array
import contextlib
import errno
import hashlib
import ipaddress
import json
import os
import select
import signal
import socket
import socketserver
import struct
import subprocess
import sys
import threading
import time
import traceback

DATA = hashlib.shake_128().hexdigest(75_000).encode()
SO_ATTACH_FILTER = 26
SO_DETACH_FILTER = 27
SO_MAX_PACING_RATE = 47
IP_MINTTL = 21
IPV6_MINHOPCOUNT = 73
GLOBAL, LINK = "00", "20"
OUTSIDE = "10.99.0.254"
kept = {}
begun = []
# Retransmission timers back off for as long as the moves take.
socket.setdefaulttimeout(90)


def same(found, expected):
    assert found == expected, f"{found!r} instead of {expected!r}"


def summary(data, end="EOF"):
    return f"{len(data)} bytes, {hashlib.sha256(data).hexdigest()[:8]}, {end}"


def rest(one):
    data = bytearray()
    try:
        while more := one.recv(65536):
            data += more
    except OSError as error:
        return summary(data, errno.errorcode.get(error.errno))
    return summary(data)


def keep(one):
    kept[one.fileno()] = one
    return one.fileno()


def own_address(wanted):
    while True:
        with open("/proc/net/if_inet6") as lines:
            for digits, _, _, scope, flags, _ in map(str.split, lines):
                if scope == wanted and not int(flags, 16) & 0x40:
                    return socket.inet_ntop(socket.AF_INET6, bytes.fromhex(digits))
        time.sleep(0.1)


def await_error(one):
    poll = select.poll()
    poll.register(one, 0)
    assert poll.poll(20_000)


class Server:
    def listen(self, defer_s=0):
        one = socket.create_server(("", 0), family=socket.AF_INET6, dualstack_ipv6=True, backlog=3)
        one.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, defer_s)
        return keep(one), one.getsockname()[1]

    def accept(self, listener):
        return keep(kept[listener].accept()[0])

    def dial(self, port):
        return keep(socket.create_connection((OUTSIDE, port), source_address=("", 20_000)))

    def read(self, one):
        return rest(kept[one])

    def answer(self, one, size):
        with kept.pop(one) as closing:
            closing.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 200_000)
            closing.sendall(DATA[:size])

    def close(self, one):
        kept.pop(one).close()

    def stay(self):
        """No move follows the aborted attempt."""
        kept["stays"] = True

    def begin(self):
        for host in "127.0.0.1", "::1":
            begin(self, host, interrupted_connects)
        for host in "127.0.0.1", "::1", own_address(LINK) + "%eth0":
            begin(self, host, *CASES, refused)
        begin(self, "127.0.0.1", flowing)
        begin(self, str(ipaddress.ip_address(own_address(GLOBAL)) + (1 << 40)), unreachable)

    def end(self):
        end()


class Remote:
    def __init__(self, host):
        self.lines = socket.create_connection((host, 7000), 100).makefile("rw")

    def __getattr__(self, name):
        def call(*arguments):
            print(json.dumps([name, arguments]), file=self.lines, flush=True)
            answer, error = json.loads(self.lines.readline())
            assert not error, error
            return answer

        return call


@contextlib.contextmanager
def listening(server, host, defer_s=0):
    listener, port = server.listen(defer_s)

    def connect(size=0):
        family, *_, address = socket.getaddrinfo(host, port)[0]
        one = socket.socket(family)
        one.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
        one.connect(address)
        one.sendall(DATA[:size])
        return one

    yield connect, lambda: server.accept(listener)
    server.close(listener)


def exchange(server, client, accepted, size):
    client.shutdown(socket.SHUT_WR)
    same(server.read(accepted), summary(DATA[:size]))
    server.answer(accepted, len(DATA))
    same(rest(client), summary(DATA))


def abort(client):
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()


def established(server, host):
    with listening(server, host) as (connect, accept):
        client, accepted = connect(5), accept()
        yield
        exchange(server, client, accepted, 5)


def closed_with_data_unsent(server, host):
    with listening(server, host) as (connect, accept):
        clients = connect(), connect()
        clients[1].shutdown(socket.SHUT_WR)
        for _ in clients:
            server.answer(accept(), len(DATA))
        yield
        same([rest(client) for client in clients], [summary(DATA)] * 2)


def full_accept_queue(server, host):
    with listening(server, host) as (connect, accept):
        silent, long, finished = connect(), connect(60_000), connect(7)
        finished.shutdown(socket.SHUT_WR)
        connect(9).close()
        yield
        silent.sendall(DATA[:1])
        for client, size in (silent, 1), (long, 60_000), (finished, 7):
            exchange(server, client, accept(), size)
        same(server.read(accepted := accept()), summary(DATA[:9]))
        server.close(accepted)


def deferred(server, host):
    with listening(server, host, 600) as (connect, accept):
        silent, early = connect(), connect(3)
        yield
        exchange(server, early, accept(), 3)
        silent.sendall(DATA[:4])
        exchange(server, silent, accept(), 4)


def reset(server, host):
    with listening(server, host) as (connect, accept):
        clients = connect(), connect(5), connect(6)
        accepted = [accept(), accept()]
        for client in clients:
            abort(client)
        yield
        for one, size in zip([*accepted, accept()], (0, 5, 6), strict=True):
            same(server.read(one), summary(DATA[:size], "ECONNRESET"))
            server.close(one)


def flowing(_, host):
    """The pacing timer sends during the dump. CRIU dumps the receiver, many other sockets, and then the sender."""
    with socket.create_server((host, 0)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 536)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")
        receiver = socket.socket()
        receiver.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 200_000)
        receiver.connect(listener.getsockname())
        between = [socket.socket() for _ in range(500)]
        sender = listener.accept()[0]
    sender.setsockopt(socket.SOL_SOCKET, SO_MAX_PACING_RATE, 300_000)
    sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sender.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 200_000)
    sent, received = [], []

    def send():
        with sender:
            while between:
                sent.append(DATA[len(sent) % 1000 :][:500])
                # The flag keeps the kernel from sending in bursts.
                sender.sendall(sent[-1], socket.MSG_EOR)

    threading.Thread(target=send).start()
    (reader := threading.Thread(target=lambda: received.append(rest(receiver)))).start()
    yield
    between.clear()
    reader.join()
    same(received, [summary(b"".join(sent))])


def refused(_, host):
    family, *_, address = socket.getaddrinfo(host, 9)[0]
    both = socket.socket(family), socket.socket(family, socket.SOCK_DGRAM)
    for one in both:
        one.setblocking(False)
        one.connect_ex(address)
    both[1].send(b"?")
    for one in both:
        await_error(one)
    yield
    for expected in errno.ECONNREFUSED, 0:
        same([one.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) for one in both], [expected] * 2)


def unreachable(_, host):
    """Nobody answers the neighbour solicitation."""
    one = socket.socket(socket.AF_INET6)
    one.setblocking(False)
    one.connect_ex((host, 9))
    await_error(one)
    yield
    same(one.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR), errno.EHOSTUNREACH)


@contextlib.contextmanager
def deaf(client):
    """A filter of one instruction, `ret #0`, drops all that the client is sent."""
    program = array.array("H", [6, 0, 0, 0])
    client.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, program.buffer_info()[0]))
    yield
    client.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)


def closed_with_data_lost(server, host):
    with listening(server, host) as (connect, accept):
        clients = {size: connect() for size in (0, 100, 50_000)}
        with contextlib.ExitStack() as stack:
            for size, client in clients.items():
                stack.enter_context(deaf(client))
                server.answer(accept(), size)
            yield
        for size, client in clients.items():
            same(rest(client), summary(DATA[:size]))


def half_open(server, host):
    listener, port = server.listen()
    client = socket.socket()
    client.setblocking(False)
    with deaf(client):
        client.connect_ex((host, port))
        yield
    client.settimeout(socket.getdefaulttimeout())
    client.sendall(DATA[:2])
    exchange(server, client, server.accept(listener), 2)
    server.close(listener)


@contextlib.contextmanager
def dropping_syns(*listeners):
    """Demands a TTL that no SYN has. Unlike a filter, that needs no capability."""
    is_ipv4 = listeners[0].family == socket.AF_INET
    option = (socket.IPPROTO_IP, IP_MINTTL) if is_ipv4 else (socket.IPPROTO_IPV6, IPV6_MINHOPCOUNT)
    for one in listeners:
        one.setsockopt(*option, 255)
    yield
    for one in listeners:
        one.setsockopt(*option, 0)


def open_handshakes(host):
    """The ports that sockets in SYN-SENT connect to."""
    with open("/proc/net/tcp6" if ":" in host else "/proc/net/tcp") as lines:
        return {int(peer.split(":")[1], 16) for _, _, peer, state, *_ in map(str.split, lines) if state == "02"}


def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def interrupted_connects(_, host):
    """A stop interrupts blocking connects, as a freeze does, and their handshakes end before the dump."""
    family = socket.getaddrinfo(host, 0)[0][0]
    listeners = [socket.create_server((host, 0), family=family) for _ in range(6)]
    answering, closing, unaccepting, refusing, resetting, silent = listeners
    ports = [one.getsockname()[1] for one in listeners]
    with dropping_syns(silent):
        with dropping_syns(answering, closing, unaccepting, refusing, resetting):
            child = subprocess.Popen(["python3", "/srv/connecting.py", host, *map(str, ports)], stdout=subprocess.PIPE)
            until(lambda: open_handshakes(host).issuperset(ports))
            child.send_signal(signal.SIGSTOP)
            os.waitpid(child.pid, os.WUNTRACED)
            refusing.shutdown(socket.SHUT_RD)
        until(lambda: open_handshakes(host).isdisjoint(ports[:-1]))
        accepted = answering.accept()[0]
        with closing.accept()[0] as closed:
            closed.sendall(b"closed")
        abort(resetting.accept()[0])
        yield
        child.send_signal(signal.SIGCONT)
        accepted.sendall(b"accepted")
        unaccepting.accept()[0].sendall(b"unaccepted")
        # An aborted attempt has replayed the reset on a connected socket (docs/limits.md).
        after_reset = "EISCONN" if "stays" in kept else "ECONNRESET"
        same(json.load(child.stdout), ["accepted", "closed", "unaccepted", "ECONNREFUSED", after_reset, "waiting"])
    same(child.wait(), 0)


def reused_port(server):
    """The container dials out from one port at two sites. It returns to the first, which still tracks the closed connection."""
    with socket.create_server((OUTSIDE, 0)) as listener:
        closed = server.dial(listener.getsockname()[1])
        listener.accept()[0].close()
        same(server.read(closed), summary(b""))
        server.close(closed)
        yield
        dialled = server.dial(listener.getsockname()[1])
        accepted = listener.accept()[0]
    yield
    server.answer(dialled, 100)
    same(rest(accepted), summary(DATA[:100]))
    yield


CASES = established, closed_with_data_unsent, full_accept_queue, deferred, reset


def begin(server, host, *cases):
    for case in cases:
        next(steps := case(server, host))
        begun.append((host, steps))


def end():
    failures = []
    while begun:
        host, steps = begun.pop()
        try:
            next(steps, None)
        except (OSError, AssertionError) as error:
            failures.append(f"{steps.__name__} at {host}, line {error.__traceback__.tb_next.tb_lineno}: {error!r}")
    assert not failures, failures


def outcome(call, *arguments):
    try:
        return call(*arguments), None
    except Exception:  # noqa: BLE001
        return None, traceback.format_exc(-2)


class Handler(socketserver.StreamRequestHandler):
    timeout = 1000

    def handle(self):
        for name, arguments in map(json.loads, self.rfile):
            self.wfile.write(json.dumps(outcome(getattr(Server(), name), *arguments)).encode() + b"\n")


def obey(server, host, command):
    if command == "end":
        end()
    getattr(server, command)()
    if command == "begin":
        begin(server, host, *CASES, closed_with_data_lost, half_open)


if __name__ == "__main__":
    if len(sys.argv) == 1:
        socketserver.TCPServer(("", 7000), Handler).serve_forever()
    remote = Remote(sys.argv[1])
    reuse = reused_port(remote)
    for command in map(str.strip, sys.stdin):
        call = (next, reuse) if command == "reuse" else (obey, remote, sys.argv[1], command)
        print(repr(outcome(*call)[1]), flush=True)
