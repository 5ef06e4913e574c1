"""Forked processes keep their own view of a private file mapping, whichever pages they still share with their parent."""

import ctypes
import mmap
import os
import signal
import socket

from lines import serve

PAGE = mmap.PAGESIZE
MAP_FIXED_NOREPLACE, MAP_NORESERVE = 0x100000, 0x4000
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]

with open("/tmp/pages", "w+b") as file:
    file.write(b"f" * 8 * PAGE)
    file.flush()
    pages = mmap.mmap(file.fileno(), 8 * PAGE, flags=mmap.MAP_PRIVATE)
expected = bytearray(b"ffffffff")


def write(page, byte):
    pages[page * PAGE : (page + 1) * PAGE] = byte * PAGE
    expected[page] = byte[0]


def discard():
    pages.madvise(mmap.MADV_DONTNEED, PAGE, PAGE)
    expected[1] = ord("f")


def orphan():
    os.setsid()
    if os.fork():
        os._exit(0)


def occupy_addresses():
    """On amd64 this range has CRIU's own program, so CRIU cannot restore the mapping in place."""
    flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | MAP_FIXED_NOREPLACE | MAP_NORESERVE
    start, size = 0x5500_0000_0000, 0x200_0000_0000
    assert libc.mmap(start, size, mmap.PROT_READ | mmap.PROT_WRITE, flags, -1, 0) == start
    ctypes.memset(start + size // 2, 7, PAGE)
    checks.append(lambda: ctypes.string_at(start + size // 2, PAGE) == bytes([7]) * PAGE)


def is_whole():
    has_pages = all(
        pages[page * PAGE : (page + 1) * PAGE] == bytes([byte]) * PAGE for page, byte in enumerate(expected)
    )
    return has_pages and all(check() for check in checks)


def start(change):
    ours, theirs = socket.socketpair()
    if os.fork():
        checks.append(lambda: ours.send(b"?") and ours.recv(1) == b"y")
        return
    checks.clear()
    change()
    while theirs.recv(1):
        theirs.send(b"y" if is_whole() else b"n")
    os._exit(0)


def check(_):
    assert is_whole(), "a process has other pages"


signal.signal(signal.SIGCHLD, signal.SIG_IGN)
checks = []
for number in range(4):
    write(number, b"p")
start(lambda: write(0, b"c"))
start(discard)
start(lambda: os.open("/proc/self/exe", os.O_RDONLY))
start(os.setsid)
start(orphan)
start(occupy_addresses)
start(lambda: (write(5, b"c"), start(lambda: write(2, b"g"))))
write(3, b"l")
write(6, b"l")
serve(check)
