#!/usr/bin/python3 -S
"""Has the service in this container end or start its worker, and waits for that: hook.py release|acquire [PORT]"""

import socket
import sys

with socket.create_connection(("127.0.0.1", int(sys.argv[2]) if len(sys.argv) > 2 else 8000)) as service:
    service.sendall(f"PUT /{sys.argv[1]} HTTP/1.0\r\n\r\n".encode())
    answer = service.makefile().read()
sys.exit(0 if answer.startswith("HTTP/1.1 200") else answer)
