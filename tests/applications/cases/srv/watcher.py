"""Has an unread inotify event for half of the time, and counts the events that never arrive."""

import ctypes
import os
import threading
import time

from lines import serve

IN_CREATE = 0x100
libc = ctypes.CDLL(None)
os.mkdir("/tmp/watched")
queue = libc.inotify_init1(os.O_NONBLOCK)
assert libc.inotify_add_watch(queue, b"/tmp/watched", IN_CREATE) > 0
lost = []


def watch():
    while True:
        os.mkdir("/tmp/watched/new")
        time.sleep(0.005)
        try:
            os.read(queue, 4096)
        except BlockingIOError as error:
            lost.append(error)
        os.rmdir("/tmp/watched/new")
        time.sleep(0.005)


def check(_):
    assert watcher.is_alive() and not lost, f"{len(lost)} events are lost"


watcher = threading.Thread(target=watch, daemon=True)
watcher.start()
serve(check)
