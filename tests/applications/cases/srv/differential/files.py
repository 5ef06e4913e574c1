"""Generates files, locks, pipes, terminals, and the descriptors that report events."""

import fcntl
import os
import select
import struct
import termios
import tty

from kernel import attempt, call
from probe import digest, drain, events, inode


def open_flags(case, *names):
    return case.flags("flags", **{name: getattr(os, name) for name in names})


def create(case):
    path = case.path()
    with open(path, "wb") as new:
        new.write(case.data())
    return path


def set_attributes(case, file):
    os.chown(file, case.pick("owner", 0, 1000), case.pick("group", 0, 1001))
    os.chmod(file, case.pick("mode", 0o644, 0o600, 0o2775))
    if case.pick("xattr", False, case.kind != "memfd"):
        attempt(os.setxattr, file, "user.tag", case.data(8))
    os.utime(file, ns=(0, case.random.randrange(1 << 60)))


def content(fd):
    return digest(os.pread(fd, 1 << 21, 0))


def file(case):
    path, access = create(case), getattr(os, case.pick("access", "O_RDONLY", "O_WRONLY", "O_RDWR", "O_RDWR", "O_PATH"))
    state = case.pick("state", "named", "named", "renamed", "linked", "deleted", "replaced", "unnamed")
    if state == "unnamed":
        fd = os.open(os.path.dirname(path), os.O_TMPFILE | os.O_RDWR)
        os.write(fd, case.data())
        case.use("linkat", lambda: os.link(f"/proc/self/fd/{fd}", f"{path}.new", src_dir_fd=fd))
    else:
        fd = os.open(path, access | open_flags(case, "O_APPEND", "O_SYNC", "O_NOATIME", "O_NOFOLLOW"))
    if case.maybe("sparse"):
        os.truncate(path, 1 << 20)
    set_attributes(case, f"/proc/self/fd/{fd}")
    attempt(os.lseek, case.keep("file", fd), case.random.randrange(3000), os.SEEK_SET)
    if state in ("renamed", "linked"):
        (os.rename if state == "renamed" else os.link)(path, f"{path}.new")
        case.look("same", lambda: os.path.samestat(os.stat(fd), os.stat(f"{path}.new")))
    if state in ("deleted", "replaced"):
        os.unlink(path)
    if state == "replaced":
        os.mknod(path)
    copy = os.dup(fd)
    case.look("path", inode, path)
    case.look("content", content, fd)
    case.use("write", os.write, fd, b"more")
    case.use("shared-offset", os.lseek, copy, 0, os.SEEK_CUR)


def directory(case):
    os.mkdir(path := case.path())
    fd = case.keep("directory", os.open(path, os.O_DIRECTORY))
    if case.maybe("deleted", 5):
        os.rmdir(path)
    else:
        os.symlink("nowhere", f"{path}/link")
        set_attributes(case, path)
    case.use("entries", os.listdir, fd)


def device(case):
    path = case.pick("path", "/dev/null", "/dev/zero", "/dev/full", "/dev/urandom", "/proc/self/stat", "/proc/uptime")
    fd = case.keep("file", os.open(path, os.O_RDONLY))
    case.use("read", lambda: len(os.read(fd, 4)))


def memfd(case):
    fd = case.keep("file", os.memfd_create(case.name, case.pick("sealing", 0, os.MFD_ALLOW_SEALING)))
    os.write(fd, case.data())
    set_attributes(case, fd)
    attempt(fcntl.fcntl, fd, fcntl.F_ADD_SEALS, case.flags("seals", SEAL=1, SHRINK=2, GROW=4, WRITE=8, FUTURE_WRITE=16))
    case.look("content", content, fd)
    case.use("write", os.write, fd, b"more")


def lock(case):
    path, kind = create(case), case.pick("type", "flock", "F_SETLK", "F_OFD_SETLK", "read-lease")
    is_shared = kind == "read-lease" or kind != "write-lease" and case.maybe("shared", 2)
    fd = case.keep("file", os.open(path, os.O_RDONLY if is_shared else os.O_RDWR))
    mode = fcntl.F_RDLCK if is_shared else fcntl.F_WRLCK
    if kind.endswith("lease"):
        attempt(fcntl.fcntl, fd, fcntl.F_SETLEASE, mode)
    elif kind == "flock":
        fcntl.flock(fd, fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX)
        case.use("conflict", lambda: fcntl.flock(os.open(path, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB))
    else:
        for start in case.some(range(0, 1000, 100), 3):
            fcntl.fcntl(fd, getattr(fcntl, kind), struct.pack("hhqqq", mode, 0, start, case.random.randrange(9), 0))


def fill(case, reader, writer):
    os.fchown(reader, case.pick("owner", 0, 1000), 0)
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, case.pick("size", 1 << 14, 1 << 16, 1 << 18))
    os.set_blocking(writer, False)
    for _ in range(case.pick("writes", 0, 1, 3)):
        attempt(os.write, writer, case.data())
    if case.maybe("full", 8):
        attempt(os.write, writer, bytes(1 << 18))
    closed = case.pick("closed", "", "", "reader", "writer")
    for name, fd, use in ("reader", reader, drain), ("writer", writer, lambda fd: os.write(fd, b"more")):
        if name == closed:
            os.close(fd)
        else:
            case.use(f"use-{name}", lambda fd, use: os.set_blocking(fd, False) or use(fd), case.keep(name, fd), use)


def pipe(case):
    fill(case, *os.pipe2(os.O_DIRECT * case.pick("packets", False)))


def fifo(case):
    os.mkfifo(path := case.path())
    reader = os.open(path, os.O_NONBLOCK | getattr(os, case.pick("access", "O_RDONLY", "O_RDONLY", "O_RDWR")))
    if case.maybe("never-written", 4):
        case.use("read", drain, case.keep("reader", reader))
    else:
        fill(case, reader, os.open(path, os.O_WRONLY))
    if case.maybe("deleted", 6):
        os.unlink(path)


def terminal(case):
    master, slave = os.openpty()
    if mode := case.pick("mode", "", "setraw", "setcbreak"):
        getattr(tty, mode)(slave)
    termios.tcsetwinsize(master, (case.random.randrange(99), case.random.randrange(200)))
    os.fchown(slave, case.pick("owner", 0, 1000), 5)
    if case.maybe("packets", 6):
        fcntl.ioctl(master, termios.TIOCPKT, struct.pack("i", 1))
    if case.maybe("exclusive", 6):
        fcntl.ioctl(slave, termios.TIOCEXCL)
    os.write(slave, case.pick("output", b"", b"output\n"))
    os.write(master, case.pick("input", b"", b"one\ntwo\n", b"one\nhalf"))
    # An empty terminal's poll waits for the kernel's worker, which delivers the input.
    events(slave)
    closed = case.pick("closed", "", "", "", "", "master", "slave")
    for name, fd in ("slave", slave), ("master", master):
        if name == closed:
            os.close(fd)
        else:
            case.use(f"read-{name}", drain, case.keep(name, fd))
    if not closed:
        case.use("rest-of-line", lambda: os.write(master, b"\n") and drain(slave))


def eventfd(case):
    fd = os.eventfd(0)
    os.eventfd_write(fd, case.pick("count", 0, 7, 1 << 40, (1 << 64) - 2))
    case.use("read", drain, case.keep("file", fd))


def epoll(case):
    poll, fd = select.epoll(), os.eventfd(case.pick("ready", 0, 1))
    poll.register(fd, select.EPOLLIN | case.flags("flags", ET=select.EPOLLET, ONESHOT=select.EPOLLONESHOT))
    if case.maybe("reported", 2):
        poll.poll(0)
    case.keep("file", poll)
    if case.maybe("nested"):
        case.keep("outer", select.epoll()).register(poll, select.EPOLLIN)
    case.use("events", lambda: [(ready == fd, mask) for ready, mask in poll.poll(0)])
    case.use("next", lambda: os.eventfd_write(fd, 1) or len(poll.poll(0)))


def inotify(case):
    os.mkdir(path := case.path())
    fd = case.keep("file", call("inotify_init1", 0))
    mask = 0x100 | case.flags("mask", ATTRIB=4, DELETE=0x200, EXCL_UNLINK=1 << 26)
    mask |= case.pick("one-shot", False) << 31
    for _ in range(case.pick("removed", 0, 2)):
        call("inotify_rm_watch", fd, call("inotify_add_watch", fd, path.encode(), mask))
        drain(fd)
    call("inotify_add_watch", fd, path.encode(), mask)
    if case.pick("queued", False):
        os.mknod(f"{path}/early")
    case.use("queue", drain, fd)
    case.use("next", lambda: os.mknod(f"{path}/late") or drain(fd))


KINDS = [file, file, directory, device, memfd, lock, pipe, fifo, terminal, eventfd, epoll, inotify]
