"""UNIX sockets, FIFOs and terminals in the directories given. Each question checks their states and builds them anew."""

import contextlib
import fcntl
import os
import select
import struct
import sys
import tempfile
import termios
import tty

from lines import serve
from unix_sockets import addresses, backlog, connections, names, same, senders


def events(end):
    poll = select.poll()
    poll.register(end, select.POLLIN | select.POLLOUT)
    return sum(mask for _, mask in poll.poll(0))


def reads(end):
    found = []
    with contextlib.suppress(OSError):
        while len(found) < 9999:
            found.append(os.read(end, 1 << 16))
    return found


def fifos(home):
    def end(name, mode=os.O_RDONLY):
        with contextlib.suppress(FileExistsError):
            os.mkfifo(f"{home}/{name}")
        return os.open(f"{home}/{name}", mode | os.O_NONBLOCK)

    quiet, left, writer = end("quiet"), end("left"), end("left", os.O_WRONLY)
    os.write(writer, home.encode())
    os.close(writer)
    late, reader, writer = end("left"), end("unread"), end("unread", os.O_WRONLY)
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 1 << 18)
    os.write(writer, bytes(200_000))
    os.close(reader)
    yield
    same([events(one) for one in (quiet, left, late)], [0, select.POLLIN | select.POLLHUP, select.POLLIN])
    same(os.read(late, 999), home.encode())
    reader = end("unread")
    same((len(os.read(reader, 1 << 20)), fcntl.fcntl(reader, fcntl.F_GETPIPE_SZ)), (200_000, 1 << 18))
    for one in quiet, left, late, reader, writer:
        os.close(one)


@contextlib.contextmanager
def terminal():
    ends = os.openpty()
    for end in ends:
        os.set_blocking(end, False)
    yield ends
    for end in ends:
        os.close(end)


def typed():
    with terminal() as (master, slave):
        os.write(slave, b"prompt\n")
        os.write(master, b"one\r\x04two\x04a\x16\nb\nhalff")
        yield
        same(reads(slave), [b"one\n", b"", b"two", b"a\nb\n"])
        same(b"".join(reads(master)), b"prompt\r\none\r\ntwoa^\b^Jb\r\nhalff")
        os.write(master, b"\x7f\n")
        same(reads(slave), [b"half\n"])


def pasted():
    with terminal() as (master, slave):
        os.write(master, b"123456789\r" * 900)
        yield
        same(reads(slave), [b"123456789\n"] * 900)
        same(b"".join(reads(master)), b"123456789\r\n" * 900)


def full(size):
    with terminal() as ends:
        tty.setraw(ends[1])
        sent = [b"", b""]
        for index, end in enumerate(ends):
            while select.select([], [end], [], 0.02)[1]:
                data = os.urandom(size)
                sent[index] += data[: os.write(end, data)]
        yield
        same([b"".join(reads(end)) for end in reversed(ends)], sent)


def stopped():
    with terminal() as (master, slave):
        fcntl.ioctl(master, termios.TIOCPKT, struct.pack("i", 1))
        os.write(slave, b"text")
        os.write(master, b"\x13")
        yield
        same((events(slave), reads(master)), (0, [bytes([termios.TIOCPKT_STOP]), b"\0text"]))
        os.write(master, b"\x11")
        same(events(slave), select.POLLOUT)


def without_slave():
    (master, slave), unused = os.openpty(), os.open("/dev/ptmx", os.O_RDWR)
    os.write(slave, b"last words\n")
    os.close(slave)
    yield
    same([events(master), events(unused)], [select.POLLIN | select.POLLOUT | select.POLLHUP, select.POLLOUT])
    same(b"".join(reads(master)), b"last words\r\n")
    os.close(master)
    os.close(unused)


def home(parent):
    os.chmod(path := tempfile.mkdtemp(dir=parent), 0o777)
    return path


def check(_):
    for state in states:
        next(state, None)
    # States that fork come first, so that their children inherit few descriptors.
    states[:] = [kind(home(sys.argv[1])) for kind in (connections, backlog, senders, addresses)]
    states.extend(kind(home(parent)) for kind in (names, fifos) for parent in sys.argv[1:])
    states.extend([typed(), pasted(), full(7), full(1000), full(9000), stopped(), without_slave()])
    for state in states:
        next(state)


os.umask(0)
states = []
serve(check)
