"""Socket options. They are tried by number, so the test covers those that Godwit has never heard of."""

import ctypes
import socket
import struct

from kernel import attempt

LEVELS = {"SOCKET": 1, "IP": 0, "IPV6": 41, "TCP": 6, "UDP": 17, "RAW": 255, "PACKET": 263, "NETLINK": 270}
NUMBERS = range(1, 110)

# Reading these clears an error or a count, opens a descriptor, or reports statistics.
UNREAD = {"SOCKET": {4, 26, 49, 55, 77}, "IP": {9}, "IPV6": {6}, "TCP": {11, 12, 24, 26, 28, 35}, "PACKET": {6}}

# These drop or delay the test's own packets, take an interface or a family, or are refused.
UNSET = {
    "SOCKET": {18, 25, 47, 62},
    "IP": {3, 4, 19, 21, 50},
    "IPV6": {1, 7, 26, 73, 75, 76},
    "TCP": {3, 9, 25, 30, 37},
    "UDP": {1, 100, 101, 103},
    "NETLINK": {1},
    "PACKET": {18},
}

STRUCTURED = {
    ("SOCKET", 7): [20_000, 100_000],
    ("SOCKET", 8): [20_000, 100_000],
    ("SOCKET", 13): [struct.pack("ii", 0, 0), struct.pack("ii", 1, 1)],
    ("SOCKET", 20): [struct.pack("ll", 7, 0)],
    ("SOCKET", 21): [struct.pack("ll", 9, 500_000)],
    ("SOCKET", 25): [b"lo"],
    ("SOCKET", 47): [1 << 30],
    ("SOCKET", 61): [struct.pack("iI", 1, 2)],
    ("IP", 21): [1],
    ("IP", 50): [socket.htonl(1)],
    ("IP", 51): [struct.pack("HH", 40_000, 50_000)],
    ("IPV6", 24): [1400],
    ("IPV6", 73): [1],
    ("IPV6", 76): [socket.htonl(1)],
    ("TCP", 2): [1000],
    ("TCP", 8): [100],
    ("TCP", 10): [30_000],
    ("TCP", 13): [b"reno"],
    ("TCP", 18): [3_600_000],
    ("TCP", 25): [1 << 20],
    ("TCP", 4): [7000],
    ("TCP", 44): [60_000],
    ("TCP", 45): [100_000],
    ("TCP", 46): [100_000],
    ("UDP", 103): [4000],
    ("NETLINK", 1): [8],
}

ACCEPT_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0xFFFFFFFF))


def values(sock):
    for name, level in LEVELS.items():
        # A UNIX socket has one level.
        for number in NUMBERS if sock.family != socket.AF_UNIX or name == "SOCKET" else ():
            if number not in UNREAD.get(name, ()):
                try:
                    yield (name, number), sock.getsockopt(level, number, 64)
                except OSError:
                    pass


def read(sock):
    found = {f"{level}.{number}": value.hex() for (level, number), value in values(sock)}
    return found | {"filter": attempt(sock.getsockopt, socket.SOL_SOCKET, 26)}


def scramble(case, sock):
    """Sets a few options. The kernel decides which apply."""
    if case.maybe("filter", 8):
        attempt(sock.setsockopt, socket.SOL_SOCKET, 26, struct.pack("HP", 1, ctypes.addressof(ACCEPT_ALL)))
    plain = {key: [0, 1, 1, 2, 16] for key, _ in values(sock) if key[1] not in UNSET.get(key[0], ())}
    for (level, number), choices in case.some((plain | STRUCTURED).items(), case.pick("options", 0, 8, 24)):
        value = case.random.choice(choices)
        if value == b"lo" and case.traits.get("host") == "link-local":
            continue
        if attempt(sock.setsockopt, LEVELS[level], number, value) is None:
            case.traits[f"{level}.{number}"] = value.hex() if isinstance(value, bytes) else str(value)
    return sock
