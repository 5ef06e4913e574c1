"""What a move may change. Every other difference fails the differential test.

As a program it prints the section "What a move changes", or replaces it in the page that it is given.
"""

import re
import sys

# Each row has the state, what a program sees, and patterns for `KIND/PROPERTY: OLD became NEW [TRAITS]`.
# A row without a pattern is known by other means, and excuses nothing.
CHANGES = [
    (
        "inode, device and mount numbers",
        "new numbers. A program that compares them with earlier ones takes each file for a replaced one",
        r"/(stat|special)/(ino|dev):|/fdinfo/(ino|mnt_id):",
    ),
    (
        "seccomp filters",
        "one more at a site with another profile, as between the runc engine and a Docker that allows `AF_ALG`",
        r"/Seccomp_filters: ('1' became '2'|'2' became '3'|'3' became '4')",
    ),
    ("directories", "they list their names in another order, and an offset from `telldir` is void"),
    (
        "file times",
        "a new ctime, atime and birth time. Pipes, sockets, devices and memfds also get a new mtime",
        r"/ctime_ns:|/special/mtime_ns:|^memfd/file/stat/mtime_ns:",
    ),
    (
        "the host's identifiers",
        "new numbers of namespaces and eventfds, socket cookies, cgroup paths, and a new index of `eth0`",
        r"/self/(ns/\w+|cgroup|interfaces/eth0/index):|/eventfd-id:|/SOCKET\.(57|71):",
        r"/(name|peer): (\('fe80[^)]*, )\d+\) became \2|/SOCKET\.62: .*host=link-local",
        r"/IPV6\.17: '(02|10)000000' became '(?!0[01]000000)",
    ),
    (
        "a process's accounts",
        "CPU-time clocks and usage counters restart at zero. Its start time and `FDSize` in `/proc` are new",
        r"_CPUTIME_ID:|/start-time:|/FDSize:",
    ),
    (
        "unread UDP, raw and packet datagrams",
        "they are lost, as on a network",
        r"^udp/(queue/\w+|socket/(poll|FIONREAD)): .*state=queued",
    ),
    (
        "a connection's estimates",
        (
            "the path MTU, segment size and window clamp are found anew. Connection tracking, which `SO_ORIGINAL_DST` "
            "reads, starts again"
        ),
        r"^tcp/(client|server)/option/(TCP\.(2|10)|IP(V6)?\.80):|^(tcp|udp)/\w+/option/(IP\.14|IPV6\.(24|61)):",
    ),
    (
        "a TCP socket whose connection has failed or ended",
        "it may hold its port again, and forgets its peek offset and tuning. `ETIMEDOUT` becomes `ECONNRESET`",
        r"^tcp/(socket|server)/option/(TCP\.(2|10|45|46)|IP\.52|IP(V6)?\.80|SOCKET\.42): .*state=(refused|reset|ended)",
    ),
    (
        "an unaccepted TCP connection",
        "it goes on without timestamps and ECN, and may wait at another listener of its `SO_REUSEPORT` group",
    ),
    ("TCP sockets in TIME-WAIT, and closed ones in FIN-WAIT-2", "they are gone"),
    (
        "an unaccepted UNIX client",
        "it has the pid and ids of the first process that holds it, even if that took another user for `connect`",
    ),
    ("a UNIX peer outside the container", "it has an unused pid in place of 0"),
    ("a socket file", "it loses its times and xattrs, and stays behind if no socket is bound to it"),
    ("an empty UNIX datagram", "it is lost if the program or an earlier dump has peeked at it"),
    ("a terminal whose slave was never opened", "input without echo is lost"),
    ("timers on the real-time clock", "they keep their remaining time, so a deadline is late by the freeze"),
    (
        "a netlink socket's port",
        "it is new if it equals the pid of the target's Docker daemon, whose own socket has taken it",
        r"^netlink/socket/name: \(\d{1,7}, (\d+)\) became \(\d{10}, \1\)",
    ),
    ("`SO_BUSY_POLL` and `SO_INCOMING_CPU`", "the target's defaults", r"/SOCKET\.46:"),
    (
        "socket options without an effect",
        (
            "other values of `TCP_QUEUE_SEQ`, of multicast options on TCP, of `SO_REUSEADDR` outside TCP and UDP, and of "
            "`IPV6_V6ONLY` once connected, and no outgoing interface once bound to a device. "
            "A netlink socket's type is `SOCK_RAW`"
        ),
        r"^tcp/\w+/option/(TCP\.21|IP\.(32|33|34|49)|IPV6\.(17|18|19|29)):",
        r"^(unix|netlink|raw)/\w+/option/SOCKET\.2:|^netlink/socket/option/SOCKET\.3:",
        r"/(IP\.50|IPV6\.(17|76)): .*SOCKET\.25=",
        r"/client/option/IPV6\.26:|/IPV6\.26: .*state=refused",
    ),
    (
        "a UNIX socket whose peer has closed",
        "it keeps its unread data, but no longer knows the peer's address",
        r"^unix/(receiver/peer|queue/senders): .*closed=True",
    ),
    (
        "epoll",
        (
            "an edge-triggered descriptor that is still ready is reported once more. A one-shot one that has fired can "
            "report one error or hang-up before it is armed again"
        ),
        r"^epoll/(events: \[]|\w+/poll: '0x0') .*flags=ET reported",
        r"^epoll/file/fdinfo/tfd: .*0000000 .* became .*0000018 .*reported",
    ),
    (
        "open files",
        (
            "`F_GETFL` lacks `O_DIRECTORY` and `O_TMPFILE`, and has `O_LARGEFILE` for a terminal. A deleted file may have "
            "another name in `/proc`"
        ),
        r"^terminal/slave/F_GETFL/0o100000:",
        r"/F_GETFL/O_(DIRECTORY|TMPFILE):|^file/file/link: .*state=replaced",
    ),
    ("a file from `O_TMPFILE`", "it keeps its content, but `linkat` can no longer give it a name", r"^file/linkat:"),
    (
        "mappings in `/proc`",
        "shared anonymous memory is named as a memfd, and the flag for overcommit accounting may differ",
        r"^mapping/area/(name: '/dev/zero|VmFlags/ac:)",
    ),
    ("System V objects", "new times and pids of their creation and last use", r"/status/(times|pids):"),
    (
        "`SEM_UNDO`",
        "operations from before the move are not undone when their process exits. The kernel shows them to nobody",
        r"^semaphores/undone:",
    ),
]

# The choices that no seed draws, each with the words of its refusal.
REFUSED = [
    ("urgent data", "tcp", {"state": "open", "urgent": True}),
    ("IP_TRANSPARENT", "udp", {"state": "new", "transparent": True}),
    ("IP_RECVERR", "udp", {"host": "127.0.0.1", "state": "refused", "error-queue": True}),
    ("connected raw", "raw", {"family": "raw", "connected": True}),
    ("unread messages", "netlink", {"bound": False, "unread": True}),
    ("has sent or closed", "unix", {"type": "SOCK_STREAM", "state": "unaccepted", "early-data": True}),
    (
        "lose its sender",
        "unix",
        {"type": "SOCK_DGRAM", "state": "connected", "named-client": True, "rights": True, "closed": True},
    ),
    ("packet mode", "pipe", {"packets": True}),
    ("write lease", "lock", {"type": "write-lease"}),
    ("memfd with xattrs", "memfd", {"xattr": True}),
    ("locks memory on fault", "mapping", {"locked": "on-fault"}),
    ("unread inotify events", "inotify", {"queued": True}),
    ("IN_ONESHOT", "inotify", {"one-shot": True}),
]


def lists(difference):
    return any(re.search(pattern, difference) for _, _, *patterns in CHANGES for pattern in patterns)


def section():
    return (
        "<!-- Generated by tests/applications/cases/srv/differential/changes.py; do not edit. -->\n"
        "These are the known differences between sites with this release and its CRIU. Any other one fails the "
        "[differential test](testing/differential.md).\n\n| state | after a move |\n| --- | --- |\n"
    ) + "".join(f"| {state} | {effect} |\n" for state, effect, *_ in CHANGES)


if __name__ == "__main__":
    if len(sys.argv) == 1:
        print(section())
    for path in sys.argv[1:]:
        with open(path) as page:
            text = re.sub(r"(?s)(?<=## What a move changes\n\n).*?(?=\n## )", section(), page.read())
        with open(path, "w") as page:
            page.write(text)
