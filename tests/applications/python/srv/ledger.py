"""Keeps numbers in SQLite, and answers each once its commit is synced: ledger.py [ADDRESS]

With an address it is the client, which passes lines on. The lines `list` and `check` give all numbers and SQLite's verdict.
"""

import socket
import socketserver
import sqlite3
import sys
import threading

QUERIES = {"list": "SELECT n FROM written", "check": "PRAGMA integrity_check"}


def serve():
    database, turn = sqlite3.connect("/var/tmp/ledger.db", isolation_level=None, check_same_thread=False), threading.Lock()
    database.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE IF NOT EXISTS written (n UNIQUE)")

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            for line in map(str.strip, map(bytes.decode, self.rfile)):
                with turn:
                    rows = database.execute(QUERIES.get(line) or f"INSERT INTO written VALUES ({int(line)}) RETURNING n").fetchall()
                self.wfile.write(" ".join(str(row[0]) for row in rows).encode() + b"\n")

    socketserver.ThreadingTCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer(("", 8000), Handler).serve_forever()


def ask(address):
    server = socket.create_connection((address, 8000), 10)
    answers = server.makefile()
    for line in sys.stdin:
        server.sendall(line.encode())
        print(next(answers), end="", flush=True)


if len(sys.argv) > 1:
    ask(sys.argv[1])
else:
    serve()
