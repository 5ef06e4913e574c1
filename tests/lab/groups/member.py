"""The members of a group count in turns, over TCP and in one file. A lost or repeated byte ends the member that notices it."""

import contextlib
import _multiprocessing
import itertools
import mmap
import os
import socket
import sys
import threading
import time
import traceback

SIZE = 8
FILES = ["loopback", "bridge", "flood", "mapped", "loopback-requests", "bridge-requests"]

# A takeover resets the connections that were unaccepted or closed at its checkpoint.
resets = contextlib.suppress(ConnectionError if "RESETS" in os.environ else ())


def record(number):
    return b"%07d\n" % number


def take_turns(peer, route, first):
    file, answers = os.open(f"/data/{route}", os.O_RDWR | os.O_CREAT | os.O_APPEND), peer.makefile("rb")
    for number in itertools.count(first, 2):
        if number:
            assert answers.read(SIZE) == record(number - 1)
            assert os.pread(file, 2 * SIZE, (number - 1) * SIZE) == record(number - 1)
        os.write(file, record(number))
        peer.sendall(record(number))
        time.sleep(0.002)


def count_in_memory(first):
    """Takes turns by two POSIX semaphores, and counts in a shared mapping of /dev/shm and in one of the volume."""
    pages, file = [], os.open("/data/mapped", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    for path in ["/dev/shm/page", "/data/page"]:
        with open(path, "a+b") as page:
            page.truncate(4096)
            pages.append(mmap.mmap(page.fileno(), 4096))
    if first == 0:
        turns = [_multiprocessing.SemLock(1, 1 - turn, 1, f"/turn{turn}", False) for turn in (0, 1)]
    else:
        while not os.path.exists("/dev/shm/sem.turn1"):
            time.sleep(0.05)
        turns = [_multiprocessing.SemLock._rebuild(0, 1, 1, f"/turn{turn}") for turn in (0, 1)]
    for number in itertools.count(first, 2):
        turns[first].acquire()
        for page in pages:
            assert number == 0 or page[:SIZE] == record(number - 1)
            page[:SIZE] = record(number)
        os.write(file, record(number))
        time.sleep(0.002)
        turns[1 - first].release()


def flood(peer):
    for number in itertools.count():
        peer.sendall(record(number) * 512)


def sip(peer):
    """Reads slowly, so that both ends have full queues at each freeze."""
    stream, file = peer.makefile("rb"), os.open("/data/flood", os.O_WRONLY | os.O_CREAT)
    for number in itertools.count():
        assert stream.read(SIZE * 512) == record(number) * 512
        os.write(file, record(number))
        time.sleep(0.002)


def answer(listener):
    """Accepts slowly and closes first, so that a freeze finds unaccepted and closed connections."""
    while True:
        with resets, listener.accept()[0] as peer:
            peer.sendall(peer.recv(SIZE, socket.MSG_WAITALL) * 4096)
        time.sleep(0.002)


def ask(host, route):
    file = os.open(f"/data/{route}-requests", os.O_WRONLY | os.O_CREAT)
    for number in itertools.count():
        while True:
            with resets, socket.create_connection((host, 7003)) if number else connect(host, 7003) as peer:
                peer.sendall(record(number))
                assert peer.makefile("rb").read() == record(number) * 4096
                break
        os.write(file, record(number))


def beside(work):
    threading.excepthook = lambda failure: (traceback.print_exception(failure.exc_value), os._exit(1))
    threading.Thread(target=work, daemon=True).start()


def accept(port):
    listener = socket.create_server(("", port))
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 << 10)
    return listener.accept()[0]


def connect(host, port):
    while True:
        try:
            peer = socket.create_connection((host, port))
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 << 10)
            return peer
        except ConnectionRefusedError:
            time.sleep(0.05)


def check():
    """Waits until each file has grown by more than the queues hold, and checks all of it."""
    paths, until = [f"/data/{name}" for name in FILES], time.time() + 60
    for path, size in [(path, os.path.getsize(path)) for path in paths]:
        while os.path.getsize(path) < size + 200 * SIZE:
            assert time.time() < until, f"{path} does not grow"
            time.sleep(0.05)
        with open(path, "rb") as file:
            assert all(line == record(number) for number, line in enumerate(file)), path


match sys.argv[1:]:
    case ["server"]:
        beside(lambda: count_in_memory(0))
        beside(lambda: answer(socket.create_server(("", 7003))))
        beside(lambda: sip(accept(7002)))
        beside(lambda: take_turns(accept(7001), "bridge", 1))
        take_turns(accept(7000), "loopback", 1)
    case ["joiner"]:
        beside(lambda: ask("127.0.0.1", "loopback"))
        beside(lambda: flood(connect("localhost", 7002)))
        take_turns(connect("localhost", 7000), "loopback", 0)
    case ["neighbour", address]:
        beside(lambda: count_in_memory(1))
        beside(lambda: ask(address, "bridge"))
        take_turns(connect(address, 7001), "bridge", 0)
    case ["job"]:
        with open("/runs", "a") as runs:
            print("run", runs.tell())
            runs.write("x")
    case ["listen"]:
        connection = socket.create_server("/data/socket", family=socket.AF_UNIX).accept()
        time.sleep(9999)
    case ["dial"]:
        connection = socket.socket(socket.AF_UNIX)
        while connection.connect_ex("/data/socket"):
            time.sleep(0.05)
        print("connected", flush=True)
        time.sleep(9999)
    case ["semaphore", name]:
        semaphore = _multiprocessing.SemLock(1, 0, 1, f"/{name}", False)
        print("created", flush=True)
        semaphore.acquire()
    case ["check"]:
        check()
