"""Generates timers, signals, threads, children, and a process's settings and credentials."""

import _thread
import ctypes
import os
import resource
import select
import signal
import struct
import time
from _queue import SimpleQueue

import probe
from kernel import attempt, call, fetch, prctl, write

HOUR = 3600
CLOCKS = "CLOCK_REALTIME", "CLOCK_MONOTONIC", "CLOCK_BOOTTIME"
QUEUED = signal.SIGUSR1, signal.SIGUSR2, 40, 41


def schedule(case, clock):
    """A timer's flags, first expiration and interval."""
    first = {"disarmed": 0, "armed": 5 * HOUR, "due": 1e-6}[case.pick("state", "disarmed", "armed", "due", "due")]
    is_absolute = case.maybe("absolute")
    start = time.clock_gettime(clock) if is_absolute and first else 0
    return int(is_absolute), start + first, case.pick("interval", 0, 2 * HOUR)


def timerfd(case):
    clock = getattr(time, case.pick("clock", *CLOCKS))
    fd = case.keep("file", os.timerfd_create(clock))
    flags, first, interval = schedule(case, clock)
    os.timerfd_settime(fd, flags=flags, initial=first, interval=interval)
    if case.traits["state"] == "due":
        probe.events(fd, select.POLLIN, None)
    elif flags and first:
        case.look("early", lambda: os.timerfd_gettime(fd)[0] + time.clock_gettime(clock) < first - 0.001)
    # This read restarts a periodic timer that is due.
    case.use("remaining", lambda: [probe.hours(seconds) for seconds in os.timerfd_gettime(fd)])
    case.use("expirations", probe.drain, fd)


def timer(case):
    clock, number = getattr(time, case.pick("clock", *CLOCKS)), 44 + int(case.name.rpartition("-")[2])
    signal.pthread_sigmask(signal.SIG_BLOCK, [number])
    notify = {"process": 0, "none": 1, "thread": 4}[case.pick("notify", "process", "none", "thread")]
    (timer,) = fetch("i", "timer_create", clock, struct.pack("Piii44x", 77, number, notify, os.getpid()), ...)
    flags, first, interval = schedule(case, clock)
    call("timer_settime", timer, flags, struct.pack("4l", interval, 0, *divmod(int(first * 1e9), 10**9)), 0)
    case.use("signals", take_signals, [number])
    case.use("remaining", lambda: [probe.hours(seconds) for seconds in fetch("l8xl", "timer_gettime", timer, ...)])


def itimer(case):
    which = getattr(signal, case.pick("which", "ITIMER_REAL", "ITIMER_VIRTUAL", "ITIMER_PROF"))
    signal.setitimer(which, 3 * HOUR, case.pick("interval", 0, HOUR))
    case.look("remaining", lambda: [probe.hours(seconds) for seconds in signal.getitimer(which)])


def take_signals(numbers):
    taken = iter(lambda: signal.sigtimedwait(numbers, 0), None)
    return [(one.si_signo, one.si_code, one.si_pid == os.getpid(), one.si_status) for one in taken]


def signals(case):
    signal.pthread_sigmask(signal.SIG_BLOCK, QUEUED)
    for number in case.some(QUEUED * 2, 5):
        if case.random.random() < 0.5:
            call("sigqueue", os.getpid(), number, case.random.randrange(99))
        else:
            signal.raise_signal(number)
    flags = case.flags("flags", SIGINFO=4, ONSTACK=1 << 27, RESTART=1 << 28, NODEFER=1 << 30, RESETHAND=1 << 31)
    action = struct.pack("PQ120xIP", case.pick("handler", 0, 1, 0x1000), case.random.getrandbits(30), flags, 0)
    call("sigaction", case.pick("signal", 3, 24, 42), action, 0)
    if case.maybe("signalfd"):
        case.keep("file", call("signalfd", -1, struct.pack("Q120x", 1 << case.random.choice(QUEUED) - 1), 0))
    case.use("pending", take_signals, QUEUED)


def child(case):
    state = case.pick("state", "exited", "killed", "stopped", "sleeping")
    pid = os.posix_spawn("/bin/sleep", ["sleep", "0" if state == "exited" else "1d"], {}, setpgroup=0)
    if case.maybe("pidfd"):
        case.keep("pidfd", os.pidfd_open(pid))
    if state in ("killed", "stopped"):
        os.kill(pid, signal.SIGTERM if state == "killed" else signal.SIGSTOP)
    changes = os.WEXITED | os.WSTOPPED | os.WCONTINUED | os.WNOWAIT
    if state != "sleeping":
        os.waitid(os.P_PID, pid, changes)
    case.look("wait", os.waitid, os.P_PID, pid, changes | os.WNOHANG)
    case.look("group", lambda: (os.getpgid(pid), os.getsid(pid)))


def configure_thread(case):
    prctl(15, case.pick("name", b"worker", b"a (b) c"))
    os.nice(case.pick("nice", 0, 0, 1))
    policy = case.pick("policy", os.SCHED_OTHER, os.SCHED_BATCH) | os.SCHED_RESET_ON_FORK * case.maybe("reset", 6)
    attempt(os.sched_setscheduler, 0, policy, os.sched_param(0))
    stack = call("mmap", 0, 1 << 16, 3, 0x22, -1, 0)
    settings = {
        "affinity": (os.sched_setaffinity, 0, [min(os.sched_getaffinity(0))]),
        "io-priority": (call, "ioprio_set", 1, 0, 2 << 13 | 6),
        "slack": (prctl, 29, 123_000),
        "parent-death": (prctl, 1, signal.SIGWINCH),
        "early-kill": (prctl, 33, 1, 1),
        "no-new-privileges": (prctl, 38, 1),
        "no-store-bypass": (prctl, 53, 0, 4),
        "personality": (call, "personality", 0x20000),
        "signal-stack": (call, "sigaltstack", struct.pack("PiN", stack, 0, 1 << 16), 0),
    }
    apply_some(case, settings)


def apply_some(case, settings):
    for name, setting in settings.items():
        if case.maybe(name, 5):
            attempt(*setting)


def thread(case):
    jobs, results = SimpleQueue(), SimpleQueue()

    def work():
        while True:
            results.put(attempt(*jobs.get()))

    def in_thread(*job):
        jobs.put(job)
        return results.get()

    _thread.start_new_thread(work, ())
    in_thread(signal.pthread_sigmask, signal.SIG_BLOCK, signal.valid_signals())
    in_thread(configure_thread, case)
    case.look("self", in_thread, probe.thread)


def drop_privileges(case):
    os.setgroups(case.some(range(2000, 2040), 40))
    for capability in case.some([0, 5, 13, 18, 27], 2):
        prctl(24, capability)
    prctl(8, case.maybe("keep-capabilities"))
    os.setresgid(*case.pick("gids", (0, 0, 0), (1000, 1000, 1000), (1000, 1001, 1002)))
    os.setresuid(*case.pick("uids", (0, 1000, 0), (1000, 1000, 1000), (1000, 1001, 1002)))
    if case.maybe("fsuid"):
        call("setfsuid", os.getuid())
    if case.maybe("ambient"):
        attempt(call, "capset", struct.pack("Ii", 0x20080522, 0), struct.pack("3I12x", *[1 << 10] * 3))
        attempt(prctl, 47, 2, 10)
    prctl(4, case.maybe("dumpable", 2))


def process(case):
    """Runs last in each process, since it may drop the privileges that the other generators need."""
    os.umask(case.pick("umask", 0o22, 0o77))
    os.chdir(os.path.dirname(case.path()))
    allow = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF0000))
    settings = {
        "file-limit": (resource.setrlimit, resource.RLIMIT_NOFILE, (500, 600)),
        "cpu-limit": (resource.setrlimit, resource.RLIMIT_CPU, (HOUR, 2 * HOUR)),
        "oom-score": (write, "/proc/self/oom_score_adj", 300),
        "core-filter": (write, "/proc/self/coredump_filter", 7),
        "subreaper": (prctl, 36, 1),
        "no-huge-pages": (prctl, 41, 1),
        "no-write-execute": (prctl, 65, 1),
        "membarrier": (call, "membarrier", 16, 0, 0),
        "seccomp": (lambda: prctl(38, 1) or prctl(22, 2, struct.pack("HP", 1, ctypes.addressof(allow))),),
    }
    apply_some(case, settings)
    if case.maybe("unprivileged"):
        drop_privileges(case)
    configure_thread(case)
    case.look("self", probe.process)
    case.look("advances", probe.clocks, {})


KINDS = [timerfd, timerfd, timer, itimer, signals, child, thread]
