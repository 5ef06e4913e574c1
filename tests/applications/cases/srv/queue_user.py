"""A message waits in a POSIX queue that stays open."""

import ctypes
import os

from lines import serve

libc = ctypes.CDLL(None)
queue = libc.mq_open(b"/jobs", os.O_CREAT | os.O_RDWR, 0o600, None)
assert libc.mq_send(queue, b"job", 3, 0) == 0


def check(_):
    attributes = (ctypes.c_long * 8)()
    assert libc.mq_getattr(queue, attributes) == 0 and attributes[3] == 1


serve(check)
