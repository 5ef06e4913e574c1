"""A server that listens only on IPv4, and the probe that says which addresses and ports lead to it."""

import json
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

ANSWER = b"web"


def greet(listener):
    while True:
        with suppress(OSError), listener.accept()[0] as client:
            client.sendall(ANSWER)


def serve():
    for port in (7000, 7001):
        threading.Thread(target=greet, args=[socket.create_server(("0.0.0.0", port), backlog=64)]).start()
    datagrams = socket.socket(type=socket.SOCK_DGRAM)
    datagrams.bind(("0.0.0.0", 7002))
    while True:
        datagrams.sendto(ANSWER, datagrams.recvfrom(16)[1])


def ask(host, port):
    """Like curl at `localhost`, tries the next address only if no connection comes about."""
    number, protocol = port.split("/")
    for address in ["::1", "127.0.0.1"] if host == "localhost" else [host]:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        kind = socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM
        with suppress(OSError), socket.socket(family, kind) as sock:
            sock.settimeout(1)
            sock.connect((address, int(number)))
            if protocol == "udp":
                sock.send(b"?")
                return sock.recv(16) == ANSWER
            with suppress(OSError):
                return sock.recv(16) == ANSWER
            return False
    return False


def answers(target):
    host, port, seconds = target
    deadline = time.monotonic() + seconds
    while not ask(host, port):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.2)
    return True


def probe(targets):
    """Asks the targets that get no time last, so that their silence is not that of a site which is still starting."""
    with ThreadPoolExecutor(64) as pool:
        results = {}
        for is_due in (True, False):
            chosen = [tuple(target) for target in targets if (target[2] > 0) == is_due]
            results.update(zip(chosen, pool.map(answers, chosen), strict=True))
        return [results[tuple(target)] for target in targets]


if sys.argv[1] == "serve":
    serve()
elif sys.argv[1] == "address":
    print(socket.gethostbyname(socket.gethostname()))
else:
    print(json.dumps(probe(json.loads(sys.argv[1]))))
