"""Connects to each port in a thread of its own, and prints the outcomes. The last port never answers."""

import errno
import json
import socket
import sys
import threading

host, *ports = sys.argv[1:]
outcomes = ["waiting"] * len(ports)


def connect(index):
    family, *_, address = socket.getaddrinfo(host, ports[index])[0]
    with socket.socket(family) as one:
        try:
            one.connect(address)
            outcomes[index] = one.recv(100).decode()
        except OSError as error:
            outcomes[index] = errno.errorcode[error.errno]


threads = [threading.Thread(target=connect, args=[index], daemon=True) for index in range(1, len(ports))]
for thread in threads:
    thread.start()
connect(0)
for thread in threads[:-1]:
    thread.join()
threads[-1].join(0.2)
print(json.dumps(outcomes))
