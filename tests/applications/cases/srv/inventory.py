"""Sets up each kind of kernel state that the inventory lists, and then only waits."""

import ctypes
import fcntl
import os
import resource
import select
import signal
import socket
import threading
import time

libc = ctypes.CDLL(None)

# Descriptors with owner, mode and flags.
pipe = os.pipe2(os.O_NONBLOCK)
os.fchmod(pipe[0], 0o640)
appended = os.open("/tmp/appended", os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o604)
counter, memory = os.eventfd(3), os.memfd_create("memory")
pair = socket.socketpair()

# Socket options, bound names and memberships.
named = socket.socket(socket.AF_UNIX)
named.bind("\0inventory")
named.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
named.listen()
listener = socket.create_server(("", 7000))
connected = socket.create_connection(("127.0.0.1", 7000))
accepted = listener.accept()[0]
for option, value in (socket.TCP_NODELAY, 1), (socket.TCP_KEEPIDLE, 77), (socket.TCP_USER_TIMEOUT, 90_000):
    connected.setsockopt(socket.IPPROTO_TCP, option, value)
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 5683))
udp.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
udp.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 7)
udp.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton("239.1.2.3") + bytes(4))
udp6 = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
udp6.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
loopback = socket.if_nametoindex("lo").to_bytes(4, "little")
udp6.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, socket.inet_pton(socket.AF_INET6, "ff02::fb") + loopback)
netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)
netlink.bind((4711, 1))

# Signal masks.
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
signal.signal(signal.SIGUSR2, lambda *_: None)
signal.signal(signal.SIGHUP, signal.SIG_IGN)

# Timers. Nobody reads the periodic one, so it is due at any freeze.
due, later = os.timerfd_create(time.CLOCK_MONOTONIC), os.timerfd_create(time.CLOCK_REALTIME)
os.timerfd_settime(due, initial=0.001, interval=0.001)
os.timerfd_settime(later, initial=3600)
assert libc.timer_create(time.CLOCK_BOOTTIME, (ctypes.c_int * 16)(0, 0, signal.SIGUSR1), (ctypes.c_long * 1)()) == 0

# Locks.
locked = [os.open(f"/tmp/lock{n}", os.O_CREAT | os.O_RDWR) for n in range(3)]
fcntl.flock(locked[0], fcntl.LOCK_EX)
fcntl.lockf(locked[1], fcntl.LOCK_SH, 10, 5)
fcntl.fcntl(locked[2], fcntl.F_OFD_SETLK, fcntl.F_WRLCK.to_bytes(32, "little"))

# Watches.
os.mkdir("/tmp/watched")
inotify = libc.inotify_init1(0)
assert libc.inotify_add_watch(inotify, b"/tmp/watched", 0x300) == 1
poll = select.epoll()
poll.register(udp, select.EPOLLIN | select.EPOLLET)

# Limits and scheduling.
resource.setrlimit(resource.RLIMIT_NOFILE, (500, 600))
os.umask(0o027)
os.nice(3)
PR_SET_TIMERSLACK = 29
assert libc.prctl(PR_SET_TIMERSLACK, 123_000) == 0


def batch():
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    print("ready", flush=True)
    time.sleep(3600)


threading.Thread(target=batch).start()
