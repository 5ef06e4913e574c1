"""Generates mappings and System V objects."""

import ctypes
import mmap
import os
import struct

import probe
from kernel import PAGE, attempt, call, fetch

ADVICE = {
    "RANDOM": 1,
    "SEQUENTIAL": 2,
    "DONTFORK": 10,
    "MERGEABLE": 12,
    "HUGEPAGE": 14,
    "NOHUGEPAGE": 15,
    "DONTDUMP": 16,
    "WIPEONFORK": 18,
}
MAP_FIXED, IPC_STAT, IPC_NOWAIT, GETVAL, GETALL, SEM_UNDO = 0x10, 2, 0o4000, 12, 13, 0x1000


def content(address, length):
    attempt(call, "mprotect", address, length, mmap.PROT_READ)
    return probe.digest(ctypes.string_at(address, length))


def mapping(case):
    length, fd = PAGE * case.pick("pages", 1, 3, 16), -1
    flags = getattr(mmap, case.pick("sharing", "MAP_PRIVATE", "MAP_SHARED")) | case.flags("flags", NORESERVE=0x4000)
    backing = case.pick("backing", "anonymous", "anonymous", "file", "deleted", "memfd")
    if backing == "anonymous":
        flags |= mmap.MAP_ANONYMOUS
    else:
        fd = os.memfd_create(case.name) if backing == "memfd" else os.open(path := case.path(), os.O_CREAT | os.O_RDWR)
        os.write(fd, case.random.randbytes(length + PAGE))
        case.look("file", lambda: probe.digest(os.pread(fd, length, PAGE)))
    if backing == "deleted":
        os.unlink(path)
    # The pages around it keep it from merging with its neighbours.
    address = call("mmap", 0, length + 2 * PAGE, 7, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, -1, 0) + PAGE
    call("mmap", address, length, 3, flags | MAP_FIXED, fd, PAGE * (fd >= 0))
    for offset in case.some(range(0, length, PAGE), 4):
        ctypes.memmove(address + offset, data := case.data(), len(data))
    if advice := case.pick("advice", "", "", *ADVICE):
        attempt(call, "madvise", address, length, ADVICE[advice])
    if locked := case.pick("locked", "", "", "", "", "now"):
        attempt(call, "mlock2", address, length, locked == "on-fault")
    attempt(call, "mprotect", address, length, case.pick("protection", 0, 1, 3, 3, 5))
    case.look("area", probe.mapping, address)
    case.use("content", content, address, length)
    case.use("follows-file", lambda: os.pwrite(fd, b"more", PAGE) and content(address, length))
    case.use("discarded", lambda: call("madvise", address, length, mmap.MADV_DONTNEED) or content(address, length))


def status(layout, names, *request):
    values = fetch(f"28s20x{layout}", *request, IPC_STAT, ...)
    return dict(zip(["permissions", *names.split()], values, strict=True))


def segment(case):
    segment = call("shmget", 0, length := case.pick("bytes", 2000, 2 * PAGE), case.pick("mode", 0o600, 0o666))
    address = call("shmat", segment, 0, 0)
    ctypes.memmove(address, data := case.data(), len(data))
    if case.maybe("removed"):
        call("shmctl", segment, 0, 0)
    case.look("status", status, "N24s8sL", "size times pids attached", "shmctl", segment)
    case.look("area", probe.mapping, address)
    case.use("content", content, address, length)


def hold(group):
    """Starts a child whose exit undoes its operation on the first semaphore."""
    reader, writer = os.pipe()
    if (pid := os.fork()) == 0:
        call("semop", group, struct.pack("Hhh", 0, 1, SEM_UNDO), 1)
        os.execv("/bin/sleep", ["sleep", "1d"])
    os.close(writer)
    os.read(reader, 1)
    return pid


def semaphores(case):
    group = call("semget", 0, 3, case.pick("mode", 0o600, 0o666))
    call("semop", group, struct.pack("Hhh", 1, case.pick("value", 1, 9), 0), 1)
    if case.maybe("undo"):
        pid = hold(group)
        case.use("undone", lambda: os.kill(pid, 9) or os.waitpid(pid, 0) and call("semctl", group, 0, GETVAL))
    case.look("status", status, "8s", "times", "semctl", group, 0)
    case.look("values", fetch, "3H", "semctl", group, 0, GETALL, ...)


def queue(case):
    queue = call("msgget", 0, case.pick("mode", 0o600, 0o666))
    for kind in case.some(range(1, 9), 3):
        call("msgsnd", queue, struct.pack("l16s", kind, case.data(16)), 16, 0)
    case.look("status", status, "24sLLL8s", "times bytes messages limit pids", "msgctl", queue)
    case.use("messages", lambda: [attempt(fetch, "l16s", "msgrcv", queue, ..., 16, 0, IPC_NOWAIT) for _ in range(4)])


KINDS = [mapping, mapping, mapping, segment, semaphores, queue]
