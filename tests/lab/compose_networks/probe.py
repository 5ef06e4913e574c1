"""A service of the test's projects, and the probe that says whom it resolves and reaches."""

import fcntl
import json
import socket
import socketserver
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from ipaddress import IPv6Address
from pathlib import Path

SIOCGIFADDR = 0x8915


class Ticker(socketserver.BaseRequestHandler):
    """Sends without being asked, so that the server speaks first after a move."""

    def handle(self):
        with suppress(OSError):
            while True:
                self.request.sendall(b"tick\n")
                time.sleep(0.1)


class Server(socketserver.ThreadingTCPServer):
    address_family = socket.AF_INET6
    request_queue_size = 64


def addresses():
    with socket.socket() as sock:
        names = [name.encode().ljust(40, b"\0") for _, name in socket.if_nameindex() if name.startswith("eth")]
        four = [socket.inet_ntoa(fcntl.ioctl(sock, SIOCGIFADDR, name)[20:24]) for name in names]
    lines = Path("/proc/net/if_inet6").read_text().splitlines()
    return four + [str(IPv6Address(int(line[:32], 16))) for line in lines if line.startswith("fd")]


def resolve(name):
    try:
        return socket.gethostbyname_ex(name)[2]
    except OSError:
        return []


def reaches(target):
    address, port, seconds = target
    try:
        socket.create_connection((address, port), seconds).close()
    except OSError:
        return False
    return True


def probe(names, targets):
    with ThreadPoolExecutor(32) as pool:
        resolved, reached = pool.map(resolve, names), pool.map(reaches, targets)
        return [list(resolved), list(reached)]


if sys.argv[1] == "serve":
    Server(("::", 7000), Ticker).serve_forever()
print(json.dumps(addresses() if sys.argv[1] == "addresses" else probe(*json.loads(sys.argv[1]))))
