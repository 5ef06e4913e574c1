"""`udp`: datagrams come with the ancillary data that was asked for. `multicast`: a socket hears its groups."""

import socket
import sys

from lines import serve

GROUP, PORT, SO_TIMESTAMP, IP_RECVTTL = "239.1.2.3", 5683, 29, 12
OPTIONS = [(socket.IPPROTO_IP, option) for option in (socket.IP_PKTINFO, IP_RECVTTL, socket.IP_RECVTOS)]
OPTIONS.append((socket.SOL_SOCKET, SO_TIMESTAMP))

receiver, sender = socket.socket(type=socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
receiver.bind(("", PORT))
receiver.settimeout(1)
for level, option in OPTIONS:
    receiver.setsockopt(level, option, 1)
if sys.argv[1] == "multicast":
    receiver.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + bytes(4))
    sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 0)
sender.connect((GROUP if sys.argv[1] == "multicast" else "127.0.0.1", PORT))


def check(number):
    # A datagram that is queued at the freeze is lost.
    for _ in range(3):
        sender.send(b"%d" % number)
        try:
            ancillary = receiver.recvmsg(64, 1024)[1]
        except TimeoutError:
            continue
        assert len(ancillary) == len(OPTIONS), ancillary
        return
    raise AssertionError("no datagram arrives")


serve(check)
