"""Recognises the objects in images with ONNX Runtime: POST an image, and get the likeliest classes as JSON.

This process has the connections and the state, and never opens the accelerator: worker.py does.

Usage: service.py MODEL_DIRECTORY [PORT]
"""

import json
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PORT = 8000
# This bound keeps a request within the container's memory.
BYTES_MAX = 8 << 20
# The longest wait of a request for the end of a move, in seconds.
MOVE_WAIT = 300


class Recogniser:
    """The worker process, and the count of images, which outlives it."""

    def __init__(self, directory: Path) -> None:
        self.command = [sys.executable, "-B", str(Path(__file__).with_name("worker.py")), str(directory)]
        self.turn = threading.Condition()
        self.worker: subprocess.Popen[bytes] | None = None
        self.is_released = False
        self.images = 0
        self.acquire()

    def acquire(self) -> None:
        """Starts the worker unless it runs, and lets the waiting requests go on."""
        with self.turn:
            self.is_released = False
            self.turn.notify_all()
            if self.worker is None:
                self.worker = subprocess.Popen(self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
                self.exchange(b"")

    def release(self) -> None:
        """Ends the worker after its present image. Further requests wait."""
        with self.turn:
            self.is_released = True
            self.end_worker()

    def recognise(self, encoded: bytes) -> dict[str, object]:
        with self.turn:
            if not self.turn.wait_for(lambda: not self.is_released, MOVE_WAIT):
                raise ChildProcessError("the worker was released, and no hook has started it again")
            self.acquire()
            result: dict[str, object] = json.loads(self.exchange(b"%d\n%b" % (len(encoded), encoded)))
            if "error" in result:
                return result
            self.images += 1
            return {"images": self.images, **result}

    def exchange(self, request: bytes) -> bytes:
        assert self.worker and self.worker.stdin and self.worker.stdout
        with suppress(BrokenPipeError):
            self.worker.stdin.write(request)
            self.worker.stdin.flush()
            if line := self.worker.stdout.readline():
                return line
        self.end_worker()
        raise ChildProcessError("the worker has exited; the log says why")

    def end_worker(self) -> None:
        if self.worker:
            self.worker.kill()
            self.worker.communicate()
        self.worker = None


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    timeout = 3600
    recogniser: Recogniser

    def do_GET(self) -> None:
        self.answer(HTTPStatus.OK, {"images": self.recogniser.images})

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal() or len(length) > 9 or int(length) > BYTES_MAX:
            self.close_connection = True
            self.answer(HTTPStatus.BAD_REQUEST, {"error": f"send a Content-Length of at most {BYTES_MAX}"})
            return
        try:
            result = self.recogniser.recognise(self.rfile.read(int(length)))
        except ChildProcessError as error:
            self.answer(HTTPStatus.SERVICE_UNAVAILABLE, {"error": str(error)})
        else:
            self.answer(HTTPStatus.BAD_REQUEST if "error" in result else HTTPStatus.OK, result)

    def do_PUT(self) -> None:
        """Serves hook.py."""
        self.close_connection = True
        action = {"/release": self.recogniser.release, "/acquire": self.recogniser.acquire}.get(self.path)
        if action is None or self.client_address[0] != "127.0.0.1":
            self.answer(HTTPStatus.FORBIDDEN, {"error": "only the container itself may PUT /release and /acquire"})
            return
        action()
        self.answer(HTTPStatus.OK, {})

    def answer(self, status: HTTPStatus, content: dict[str, object]) -> None:
        body = json.dumps(content).encode() + b"\n"
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit("usage: service.py MODEL_DIRECTORY [PORT]")
    # A container's first process ignores SIGTERM unless it handles it.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    Handler.recogniser = Recogniser(Path(sys.argv[1]))
    port = int(sys.argv[2]) if len(sys.argv) == 3 else PORT
    ThreadingHTTPServer(("", port), Handler).serve_forever()


if __name__ == "__main__":
    main()
