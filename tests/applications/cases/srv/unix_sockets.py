"""UNIX sockets in many states. Each generator builds one state, yields for a move, and checks it."""

import contextlib
import os
import signal
import socket
import struct

SO_PEERGROUPS = 59


def same(found, wanted):
    assert found == wanted, f"{found!r:.300} is not {wanted!r:.300}"


def unix(kind=socket.SOCK_STREAM):
    return socket.socket(socket.AF_UNIX, kind)


def listener(name):
    return socket.create_server(name, family=socket.AF_UNIX)


def connect(name):
    client = unix()
    client.connect(name)
    return client


def peer(end):
    ids, groups = struct.unpack("3i", end.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)), []
    with contextlib.suppress(OSError):
        groups = memoryview(end.getsockopt(socket.SOL_SOCKET, SO_PEERGROUPS, 64)).cast("I").tolist()
    return *ids, groups


@contextlib.contextmanager
def user(uid, action, *, exits=False):
    """Runs an action in a child with these ids, and gives its credentials."""
    done, tell = os.pipe()
    if not (pid := os.fork()):
        try:
            os.setgroups([uid + 2, uid + 3])
            os.setgid(uid + 1)
            os.setuid(uid)
            _kept = action()
            os.close(tell)
            while not exits:
                signal.pause()
        finally:
            os._exit(0)
    os.close(tell)
    os.read(done, 1)
    os.close(done)
    if exits:
        os.waitpid(pid, 0)
    yield pid, uid, uid + 1, [uid + 2, uid + 3]
    if not exits:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def names(home):
    for directory in "far", "old":
        os.mkdir(f"{home}/{directory}")
    os.chdir(home)
    bound = [f"{home}/a", f"{home}/b", "c", f"{home}/old/d"]
    servers = [listener(name) for name in bound]
    os.rename("a", "renamed")
    os.link("b", "linked")
    os.link("b", "far/linked")
    os.unlink("b")
    os.rename("c", "far/relative")
    os.rename("old", "new")
    os.chown("linked", 12, 34)
    os.chmod("linked", 0o640)
    servers.append(listener("a"))
    listed = sorted(os.listdir())
    os.chdir("/")
    yield
    same([server.getsockname() for server in servers], [*bound, "a"])
    for name, index in {"renamed": 0, "linked": 1, "far/linked": 1, "far/relative": 2, "new/d": 3, "a": 4}.items():
        with connect(f"{home}/{name}"):
            servers[index].setblocking(False)
            servers[index].accept()
    file = os.stat(f"{home}/linked")
    same((file.st_uid, file.st_gid, file.st_mode & 0o777, file.st_nlink), (12, 34, 0o640, 2))
    same(sorted(os.listdir(home)), listed)


def connections(home):
    server, clients = unix(), [unix() for _ in range(3)]
    server.bind(name := f"{home}/server")
    clients[0].bind(f"\0{home}")
    with (
        user(100, server.listen, exits=True),
        user(200, lambda: clients[0].connect(name)),
        user(300, lambda: clients[1].connect(name), exits=True),
        user(400, lambda: connect(name).send(b"bye"), exits=True),
    ):
        ends = [server, *clients, *(server.accept()[0] for _ in range(3))]
        for closed in f"{home}/closed", f"\0{home}/closed":
            with listener(closed) as brief:
                ends += connect(closed), brief.accept()[0]
        ends.append(listener(gone := f"{home}/gone"))
        with connect(gone):
            ends.append(ends[-1].accept()[0])
        os.unlink(gone)
        os.seteuid(500)
        ends += *socket.socketpair(), *socket.socketpair(type=socket.SOCK_DGRAM)
        os.seteuid(0)
        ends.append(unix(socket.SOCK_DGRAM))
        before = [(peer(end), end.getsockname()) for end in ends]
        yield
        for end, had in zip(ends, before, strict=True):
            same((peer(end), end.getsockname()), had)
        clients[0].send(b"hello")
        same((ends[4].recv(9), ends[6].recv(9)), (b"hello", b"bye"))


def backlog(home):
    server = listener(name := f"{home}/server")
    with user(100, lambda: connect(name)) as first, connect(name), user(200, lambda: connect(name)) as last:
        yield
        same([peer(server.accept()[0]) for _ in range(3)], [first, peer(server), last])


def senders(home):
    receiver = unix(socket.SOCK_DGRAM)
    receiver.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    receiver.bind(name := f"{home}/log")
    with (
        user(100, lambda: unix(socket.SOCK_DGRAM).sendto(b"one", name)) as first,
        user(200, lambda: unix(socket.SOCK_DGRAM).sendto(b"two", name), exits=True) as second,
    ):
        yield
        for text, sender in (b"one", first), (b"two", second):
            data, ancillary, *_ = receiver.recvmsg(9, 99, socket.MSG_DONTWAIT)
            same((data, struct.unpack("3i", ancillary[0][2])), (text, sender[:3]))


def addresses(home):
    bound = [f"{home}/server", f"\0{home}", f"{home}/client", None, f"\0{home}/closed"]
    server, *clients = ends = [unix(socket.SOCK_DGRAM) for _ in bound]
    for end, name in zip(ends, bound, strict=True):
        if name:
            end.bind(name)
    clients[0].connect(bound[0])
    wanted = [(b"x" * length, client.getsockname() or None) for length, client in enumerate(clients, 1)]
    for client, (data, _) in zip(clients, wanted, strict=True):
        client.sendto(data, bound[0])
    server.sendto(b"reply", bound[1])
    clients[-1].close()
    yield
    same([server.recvfrom(9, socket.MSG_DONTWAIT) for _ in clients], wanted)
    same(clients[0].recvfrom(9, socket.MSG_DONTWAIT), (b"reply", bound[0]))
