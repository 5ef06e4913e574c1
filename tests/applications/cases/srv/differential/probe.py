"""Reads all that a process can observe of a descriptor, a mapping, a thread and itself.

Invariant: it knows nothing of what a move keeps. It omits only values that also change without a move.
"""

import ctypes
import fcntl
import os
import re
import select
import socket
import stat
import termios
import time
import zlib

import options
from kernel import attempt, call, fetch, ioctl, prctl, read

STAT = ["mode", "ino", "dev", "nlink", "uid", "gid", "size", "rdev", "mtime_ns", "ctime_ns"]
FCNTLS = ["F_GETFD", "F_GETOWN", "F_GETSIG", "F_GETLEASE", "F_GETPIPE_SZ", "F_GET_SEALS"]
TERMINAL = {"TIOCGPKT": 0x80045438, "TIOCGPTLCK": 0x80045439, "TIOCGEXCL": 0x80045440, "TIOCGPTN": 0x80045430}
TERMINAL |= {"TIOCGSID": 0x5429, "TIOCGPGRP": 0x540F, "TIOCGETD": 0x5424}
PRCTLS = {
    "DUMPABLE": 3,
    "KEEPCAPS": 7,
    "SECUREBITS": 27,
    "TIMERSLACK": 30,
    "MCE_KILL": 34,
    "THP_DISABLE": 42,
    "MDWE": 66,
}
VOLATILE = re.compile(r"State|SigQ|Vm(?!Lck)|Rss|.*ctxt_switches")
SIOCATMARK = 0x8905


def digest(data):
    return data if len(data) < 24 else (len(data), zlib.crc32(data))


def hours(seconds):
    """Timers run for whole hours, so that the duration of a test does not show."""
    return seconds > 0, round(seconds / 3600)


def events(file, mask=0x27FF, wait_ms=0):
    poll = select.poll()
    poll.register(file, mask)
    return sum(ready for _, ready in poll.poll(wait_ms))


def drain(fd):
    """The result of each read, up to the end or an error."""
    os.set_blocking(fd, False)
    reads = []
    while isinstance(data := attempt(os.read, fd, 1 << 20), bytes) and data:
        reads.append(digest(data))
    return [*reads, data]


def inode(file):
    status = os.stat(file)
    found = {name: getattr(status, f"st_{name}") for name in STAT}
    found["xattrs"] = attempt(lambda: {name: os.getxattr(file, name) for name in os.listxattr(file)})
    is_in_proc = status.st_dev == os.stat("/proc").st_dev
    if is_in_proc:
        # Any lookup updates the owner of a process's files.
        del found["uid"], found["gid"]
    has_data = (stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)) and not is_in_proc
    return {"stat" if has_data else "special": found}


def open_flags(fd):
    flags, names = fcntl.fcntl(fd, fcntl.F_GETFL), {os.O_DIRECTORY: "O_DIRECTORY", 0o20000000: "O_TMPFILE"}
    return {names.get(1 << bit, oct(1 << bit)): True for bit in range(32) if flags >> bit & 1}


def descriptor(file):
    fd = file if isinstance(file, int) else file.fileno()
    found = inode(fd) | {name: attempt(fcntl.fcntl, fd, getattr(fcntl, name)) for name in FCNTLS}
    found["F_GETFL"] = open_flags(fd)
    found["link"] = re.sub(r"\[\d+]", "", os.readlink(f"/proc/self/fd/{fd}"))
    found["poll"] = hex(events(fd))
    found["fdinfo"] = attempt(fdinfo, fd)
    if isinstance(file, socket.socket):
        found |= {"name": attempt(file.getsockname), "peer": attempt(file.getpeername), "option": options.read(file)}
        found["SIOCATMARK"] = attempt(ioctl, fd, SIOCATMARK)
    elif os.isatty(fd):
        found |= {name: attempt(ioctl, fd, request) for name, request in TERMINAL.items()}
        found |= {"termios": termios.tcgetattr(fd), "size": termios.tcgetwinsize(fd)}
    return found | {"FIONREAD": attempt(ioctl, fd, termios.FIONREAD)}


def fdinfo(fd):
    """Without the inode numbers in lines on locks and watches, which `inode` reports."""
    found = {}
    for line in read(f"/proc/self/fdinfo/{fd}").splitlines():
        name, value = re.split(r"[: ]\s*", line, maxsplit=1)
        if name not in ("it_value", "ticks", "flags"):
            value = re.sub(r"\b(ino|sdev|f_handle|fhandle-\w+):\w+|\w+:\w+:\d+|^\d+:", "", value)
            found.setdefault(name, []).append(" ".join(value.split()))
    return {name: sorted(values) for name, values in found.items()}


def mapping(address):
    text = read("/proc/self/smaps")
    for area in re.finditer(r"\n([0-9a-f]+)-(\w+) (\S+) (\w+) \S+ \d+ *(.*)", text):
        start, end = int(area[1], 16), int(area[2], 16)
        if start <= address < end:
            flags = text[area.end() :].split("VmFlags:", 1)[1].split("\n", 1)[0].split()
            found = {"range": (start, end), "access": area[3], "offset": area[4], "name": area[5]}
            return found | {"VmFlags": dict.fromkeys(flags, True)}
    return None


def thread():
    lines = (line.split(":", 1) for line in read("/proc/thread-self/status").splitlines())
    return {
        "status": {name: value.strip() for name, value in lines if not VOLATILE.match(name)},
        "prctl": {name: attempt(prctl, number) for name, number in PRCTLS.items()},
        "parent-death-signal": fetch("i", "prctl", 2, ...),
        "tid-address": fetch("P", "prctl", 40, ...),
        "robust-list": attempt(fetch, "P", "get_robust_list", 0, ..., ctypes.create_string_buffer(8)),
        "scheduling": fetch("IIQiIQQQ", "sched_getattr", 0, ..., 48, 0),
        "nice": os.getpriority(os.PRIO_PROCESS, 0),
        "io-priority": call("ioprio_get", 1, 0),
        "signal-stack": fetch("PiN", "sigaltstack", 0, ...),
        "personality": call("personality", 0xFFFFFFFF),
    }


def process():
    files = ["cmdline", "environ", "auxv", "limits", "oom_score_adj", "coredump_filter", "loginuid", "cgroup"]
    links = [
        "cwd",
        "root",
        "exe",
        *(f"ns/{name}" for name in ["cgroup", "ipc", "mnt", "net", "pid", "time", "user", "uts"]),
    ]
    fields = read("/proc/self/stat").rpartition(")")[2].split()
    return {
        **thread(),
        **{name: attempt(read, f"/proc/self/{name}") for name in files},
        **{name: attempt(os.readlink, f"/proc/self/{name}") for name in links},
        **{name: sorted(os.listdir(f"/proc/self/{name}")) for name in ("fd", "task")},
        "action": {number: attempt(fetch, "PQ120xi", "sigaction", number, 0, ...) for number in range(1, 65)},
        "timers": sorted(read("/proc/self/timers").split("ID: ")),
        "subreaper": fetch("i", "prctl", 37, ...),
        "membarrier": attempt(call, "membarrier", 1 << 9, 0, 0),
        "terminal": fields[4:6],
        "start-time": fields[19],
        "layout": fields[23:26] + fields[42:49],
        "exit-signal": fields[35],
        "host": os.uname().nodename,
        "interfaces": {name: {"index": index} for index, name in socket.if_nameindex()},
    }


def clocks(last):
    """Whether each clock has advanced since the last call."""
    names = ["MONOTONIC", "MONOTONIC_RAW", "BOOTTIME", "PROCESS_CPUTIME_ID", "THREAD_CPUTIME_ID"]
    now = {name: time.clock_gettime(getattr(time, f"CLOCK_{name}")) for name in names}
    advances = {name: now[name] >= last.get(name, 0) for name in names}
    last.update(now)
    return advances
