"""An HTTP server on port 80 that answers with its host name and the number of requests on that connection.

With an address it is a client, which sends one request over a single connection for each line of its input.
"""

import http.client
import http.server
import signal
import socket
import socketserver
import sys


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    requests = 0

    def do_GET(self):
        self.requests += 1
        body = f"{socket.gethostname()} {self.requests}".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True


if sys.argv[1:]:
    connection = http.client.HTTPConnection(sys.argv[1], timeout=3)
    connection.connect()
    connection.sock.settimeout(100)
    for _ in sys.stdin:
        connection.request("GET", "/")
        print(connection.getresponse().read().decode(), flush=True)
else:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    Server(("", 80), Handler).serve_forever()
