"""Files of each kind stay as they are, in the directories that the arguments name. Each request checks them, and adds more."""

import ctypes
import hashlib
import mmap
import os
import re
import socket
import stat
import struct
import sys
import threading
import time
from pathlib import Path

from lines import serve

PLACES = [Path(place) for place in sys.argv[1:]]
NAMES = ["a b", "a\nb", os.fsdecode(b"\xfe"), "a\\b", "x" * 255, ".wh.a", "a (deleted)"]
# user::rw-, user:4711:r--, group::---, mask::r--, other::---
ACL = struct.pack("<I" + 5 * "HHi", 2, 1, 6, -1, 2, 4, 4711, 4, 0, -1, 16, 4, -1, 32, 0, -1)
BALLAST = 6 << 20

held, linked, counters, listeners, lock = [], {}, {}, {}, threading.Lock()


def create(path, data=b"content"):
    path.write_bytes(data)
    return path


def hold(path):
    held.append(os.open(path, os.O_RDWR))
    return held[-1]


def fill(top):
    (top / "inherits").mkdir(parents=True)
    for name in NAMES:
        linked[hold(create(top / name))] = top / name
    create(top / "inherits/older")
    os.setxattr(top / "inherits", "system.posix_acl_default", ACL)
    os.setxattr(create(top / "inherits/newer"), "user.tag", b"\0\xff")
    os.chown(create(top / "setuid"), 4711, 4712)
    os.chmod(top / "setuid", 0o4711)
    os.symlink("nowhere", top / "symlink")
    os.mkfifo(top / "fifo")
    os.pwrite(hold(create(top / "sparse")), b"end", 1 << 30)
    for old, new in ("y" * 255, "delivered"), ("draft", "sent"):
        linked[hold(create(top / old))] = top / new
        os.link(top / old, top / new)
        os.unlink(top / old)
    os.link(top / "sent", top / "sent too")
    os.setxattr(hold(create(top / ("z" * 255))), "user.tag", b"deleted")
    os.unlink(top / ("z" * 255))


def facts(file):
    options = {} if isinstance(file, int) else {"follow_symlinks": False}
    about = os.stat(file, **options)
    found = [about.st_mode, about.st_uid, about.st_gid, about.st_mtime_ns]
    found += [(name, os.getxattr(file, name, **options)) for name in sorted(os.listxattr(file, **options))]
    if stat.S_ISREG(about.st_mode):
        with open(f"/proc/self/fd/{file}" if isinstance(file, int) else file, "rb") as opened:
            found += [
                about.st_nlink,
                about.st_size,
                about.st_blocks >> 14,
                hashlib.sha256(opened.read(1 << 16)).hexdigest(),
            ]
    return found


def describe():
    files = [*held, *PLACES, *(path for place in PLACES for path in (place / "files").rglob("*"))]
    # runc derives the option `mode` from the mount point, if that exists. The mode itself is among the facts.
    mounts = [re.sub(r",mode=\d+", "", line).split() for line in Path("/proc/mounts").read_text().splitlines()]
    return {file: facts(file) for file in files} | {
        mount[1]: mount for mount in mounts if mount[2] == "tmpfs" and Path(mount[1]) in PLACES
    }


def count():
    """Writes through shared mappings, which on tmpfs changes no time. A lost write puts a counter behind the private one."""
    while True:
        with lock:
            for counter in counters.values():
                counter.value += 1
        time.sleep(0.005)


def charged():
    path = next(
        path for path in map(Path, ["/sys/fs/cgroup/memory/memory.stat", "/sys/fs/cgroup/memory.stat"]) if path.exists()
    )
    return int(dict(line.split() for line in path.read_text().splitlines())["shmem"])


def check(number):
    global known
    now = describe()
    assert now == known, [(key, known.get(key), now.get(key)) for key in known | now if known.get(key) != now.get(key)][
        :9
    ]
    for descriptor, path in linked.items():
        assert os.path.samefile(descriptor, path), path
    with lock:
        assert len({counter.value for counter in counters.values()}) == 1, counters
    for path, listener in listeners.items():
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(path)
            listener.accept()[0].close()
    assert Path("/dev/shm/ballast").read_bytes() == b"b" * BALLAST
    assert charged() > BALLAST * 0.75, f"only {charged()} bytes of tmpfs count towards the memory limit"
    for place in PLACES:
        fill(place / f"files/{number}")
    known = describe()


create(Path("/dev/shm/ballast"), b"b" * BALLAST)
counters["private"] = ctypes.c_long()
for place in PLACES:
    (place / "files").mkdir(parents=True)
    (place / "live").mkdir()
    place.chmod(0o2751)
    with create(place / "live/counter", bytes(8)).open("r+b") as file:
        counters[place] = ctypes.c_long.from_buffer(mmap.mmap(file.fileno(), 8))
    listeners[f"{place}/live/socket"] = socket.create_server(f"{place}/live/socket", family=socket.AF_UNIX)
known = describe()
threading.Thread(target=count).start()
serve(check)
