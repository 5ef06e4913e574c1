"""Timers and waits of each kind end in their hour, before the next request. A stop signal is noted in a file."""

import ctypes
import errno
import mmap
import os
import platform
import select
import signal
import threading
import time

from lines import serve

HOUR = 3600
FUTEX = {"x86_64": 202, "aarch64": 98}[platform.machine()]
libc = ctypes.CDLL(None, use_errno=True)
began = {clock: time.clock_gettime(clock) for clock in (time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME)}


def longs(*values):
    return (ctypes.c_long * len(values))(*values)


def retry(call, *arguments):
    """Repeats an interrupted call without a look at the clock."""
    while call(*arguments) < 0 and ctypes.get_errno() == errno.EINTR:
        pass


def nanosleep_in_place(seconds):
    left = longs(seconds, 0)
    retry(libc.nanosleep, left, left)


def nanosleep(seconds):
    left = longs(seconds, 0)
    retry(lambda: libc.nanosleep(longs(*left), left))


def timerfd(value, interval=0, flags=0):
    timer = libc.timerfd_create(time.CLOCK_MONOTONIC, 0)
    assert libc.timerfd_settime(timer, flags, longs(interval, 0, value, 0), None) == 0
    return os.dup(timer)


def alarm(seconds):
    signal.alarm(seconds)
    libc.pause()


def posix_timer(seconds):
    timer = ctypes.c_void_p()
    assert libc.timer_create(time.CLOCK_MONOTONIC, None, ctypes.byref(timer)) == 0
    assert libc.timer_settime(timer, 0, longs(0, 0, seconds, 0), None) == 0
    libc.read(os.pipe()[0], longs(0), 1)


SHORTENED = {
    "alarm": alarm,
    "POSIX timer": posix_timer,
    "nanosleep": nanosleep,
    "nanosleep in place": nanosleep_in_place,
    "absolute sleep": time.sleep,
    "absolute futex": lambda seconds: threading.Event().wait(seconds),
    "epoll by the clock": lambda seconds: select.epoll().poll(seconds),
    "select": lambda seconds: libc.select(0, None, None, None, longs(seconds, 0)),
    "ppoll": lambda seconds: libc.ppoll(None, 0, longs(seconds, 0), None),
    "timerfd": lambda seconds: os.read(timerfd(seconds), 8),
    "absolute timerfd": lambda seconds: os.read(timerfd(int(time.monotonic()) + seconds, flags=1), 8),
}
# The kernel does not tell the remaining time of these.
RETRIED = {
    "usleep": lambda seconds: retry(libc.nanosleep, longs(seconds, 0), None),
    "poll": lambda seconds: retry(libc.poll, None, 0, seconds * 1000),
    "epoll": lambda seconds: retry(libc.epoll_wait, libc.epoll_create1(0), longs(0, 0), 1, seconds * 1000),
    "futex": lambda seconds: retry(libc.syscall, FUTEX, longs(0), 128, 0, longs(seconds, 0)),
    "sigtimedwait": lambda seconds: retry(libc.sigtimedwait, longs(*[0] * 16), None, longs(seconds, 0)),
}
waits = [(*one, hour) for kinds, last in ((SHORTENED, 2), (RETRIED, 9)) for one in kinds.items() for hour in (1, last)]
ended = mmap.mmap(-1, len(waits))


def run(index):
    _, wait, hour = waits[index]
    wait(hour * HOUR - 600)
    ended[index] = 1


def note_stop(*_):
    with open("/tmp/stops", "a") as file:
        file.write("x")
    os._exit(0)


def check(hours):
    for clock, start in began.items():
        assert (time.clock_gettime(clock) - start) // HOUR == hours, time.clock_gettime(clock) - start
    wrong = [(name, hour) for index, (name, _, hour) in enumerate(waits) if ended[index] != (hour <= hours)]
    assert not wrong, wrong
    with open(f"/proc/self/fdinfo/{periodic}") as info:
        assert f"ticks: {hours * 3}\n" in info.read()


signal.signal(signal.SIGALRM, lambda *_: None)
signal.signal(signal.SIGTERM, note_stop)
periodic = timerfd(HOUR // 3, HOUR // 3)
for index, (_, wait, _) in enumerate(waits):
    if wait not in (alarm, posix_timer):
        threading.Thread(target=run, args=[index], daemon=True).start()
    elif os.fork() == 0:
        run(index)
        os._exit(0)
serve(check)
