"""Connects to each port in a thread of its own, and prints the outcomes. The main thread takes the first port."""

import errno
import json
import socket
import sys
import threading

host, *ports = sys.argv[1:]
outcomes = [None] * len(ports)


def connect(index):
    family, *_, address = socket.getaddrinfo(host, ports[index])[0]
    with socket.socket(family) as one:
        try:
            one.connect(address)
            outcomes[index] = one.recv(100).decode()
        except OSError as error:
            outcomes[index] = errno.errorcode[error.errno]


threads = [threading.Thread(target=connect, args=[index]) for index in range(1, len(ports))]
for thread in threads:
    thread.start()
connect(0)
for thread in threads:
    thread.join()
print(json.dumps(outcomes))
