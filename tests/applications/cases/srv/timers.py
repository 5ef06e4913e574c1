"""Periodic timers of each kind keep firing. The fastest are due at any freeze."""

import ctypes
import os
import select
import signal
import time

from lines import serve

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM, signal.SIGUSR1])
signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)

libc, posix = ctypes.CDLL(None), ctypes.c_void_p()
event = (ctypes.c_int * 16)(0, 0, signal.SIGUSR1)
assert libc.timer_create(time.CLOCK_MONOTONIC, event, ctypes.byref(posix)) == 0
assert libc.timer_settime(posix, 0, (ctypes.c_long * 4)(0, 1_000_000, 0, 1_000_000), None) == 0

descriptors = []
for clock in time.CLOCK_MONOTONIC, time.CLOCK_REALTIME, time.CLOCK_BOOTTIME:
    for interval in 0.001, 0.05:
        descriptors.append(os.timerfd_create(clock))
        os.timerfd_settime(descriptors[-1], initial=interval, interval=interval)


def check(_):
    for descriptor in descriptors:
        assert select.select([descriptor], [], [], 30)[0], f"timerfd {descriptor} has stopped"
        os.read(descriptor, 8)
    for number in signal.SIGALRM, signal.SIGUSR1:
        assert signal.sigtimedwait([number], 30), f"no {number!r} comes"


serve(check)
