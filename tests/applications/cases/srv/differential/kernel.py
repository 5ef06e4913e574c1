"""System calls that Python lacks."""

import ctypes
import errno
import fcntl
import os
import struct

libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = libc.shmat.restype = ctypes.c_long

PAGE = os.sysconf("SC_PAGE_SIZE")

# On x86-64, and on arm64.
NUMBERS = {
    "get_robust_list": (274, 100),
    "ioprio_get": (252, 31),
    "ioprio_set": (251, 30),
    "membarrier": (324, 283),
    "sched_getattr": (315, 275),
    "timer_create": (222, 107),
    "timer_gettime": (224, 108),
    "timer_settime": (223, 110),
}


def call(name, *arguments):
    if name in NUMBERS:
        name, arguments = "syscall", (NUMBERS[name][os.uname().machine == "aarch64"], *arguments)
    result = getattr(libc, name)(*(ctypes.c_long(one) if isinstance(one, int) else one for one in arguments))
    if result == -1:
        raise OSError(ctypes.get_errno(), name)
    return result


def fetch(layout, name, *arguments):
    """Unpacks the buffer that a call fills. `...` marks its place among the arguments."""
    buffer = ctypes.create_string_buffer(512)
    call(name, *(buffer if one is ... else one for one in arguments))
    return struct.unpack_from(layout, buffer)


def prctl(*arguments):
    return call("prctl", *(*arguments, 0, 0, 0, 0)[:5])


def ioctl(fd, request):
    return struct.unpack("i", fcntl.ioctl(fd, request, bytes(4)))[0]


def attempt(function, *arguments):
    """The result, or the name of the error: that is an observation too."""
    try:
        return function(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]


def read(path):
    with open(path, "rb", buffering=0) as file:
        return file.read().decode("latin-1")


def write(path, text):
    with open(path, "wb", buffering=0) as file:
        file.write(str(text).encode())
