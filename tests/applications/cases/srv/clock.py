"""The monotonic clocks neither go back nor leap, an alarm stays set, and a long sleep goes on."""

import signal
import threading
import time

from lines import serve

CLOCKS = [time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME]
last = {clock: time.clock_gettime(clock) for clock in CLOCKS}
sleeper = threading.Thread(target=time.sleep, args=[3600], daemon=True)
sleeper.start()
signal.alarm(3600)


def check(_):
    for clock in CLOCKS:
        before, last[clock] = last[clock], time.clock_gettime(clock)
        assert 0 <= last[clock] - before < 120, (before, last[clock])
    assert sleeper.is_alive()
    assert 3000 < signal.getitimer(signal.ITIMER_REAL)[0] <= 3600


serve(check)
