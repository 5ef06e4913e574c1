"""The server of each case: it answers a number with that number, or with what is wrong."""

import socketserver
import traceback


def serve(check):
    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            for line in self.rfile:
                try:
                    check(int(line))
                    self.wfile.write(line)
                except Exception:  # noqa: BLE001
                    self.wfile.write(f"{traceback.format_exc()!r}\n".encode())

    socketserver.TCPServer(("", 7000), Handler).serve_forever()
