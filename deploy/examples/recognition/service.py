"""Recognises the objects in images with ONNX Runtime: POST an image, and get the likeliest classes as JSON.

Usage: service.py MODEL_DIRECTORY [PORT]
"""

import io
import json
import signal
import sys
import threading
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import numpy as np
import onnxruntime
from PIL import Image, ImageOps, UnidentifiedImageError

PORT = 8000
SIDE = 224
CLASSES_SHOWN = 3
# Both bounds keep a request within the container's memory.
BYTES_MAX = 8 << 20
PIXELS_MAX = 16_000_000
# The statistics of ImageNet, with which the model was trained.
MEAN = np.array([0.485, 0.456, 0.406], dtype=np.float32)
DEVIATION = np.array([0.229, 0.224, 0.225], dtype=np.float32)


class Recogniser:
    """The loaded model, and the count of images that it has seen."""

    def __init__(self, directory: Path) -> None:
        options = onnxruntime.SessionOptions()
        # A pool would have a thread for each core of the first site, and each thread lengthens a freeze.
        options.intra_op_num_threads = 1
        self.session = onnxruntime.InferenceSession(directory / "model.onnx", options, ["CPUExecutionProvider"])
        self.labels: list[str] = json.loads((directory / "labels.json").read_text())
        self.lock = threading.Lock()
        self.images = 0

    def recognise(self, encoded: bytes) -> dict[str, object]:
        with self.lock:
            image = Image.open(io.BytesIO(encoded), formats=["JPEG", "PNG", "PPM"])
            if image.width * image.height > PIXELS_MAX:
                raise ValueError(f"it has more than {PIXELS_MAX} pixels")
            square = ImageOps.fit(image.convert("RGB"), (SIDE, SIDE))
            pixels = (np.asarray(square, dtype=np.float32) / 255 - MEAN) / DEVIATION
            scores = self.session.run(None, {"image": pixels.transpose(2, 0, 1)[np.newaxis]})[0][0]
            self.images += 1
            best = np.argsort(-scores)[:CLASSES_SHOWN]
            classes = [{"label": self.labels[index], "score": round(float(scores[index]), 3)} for index in best]
            return {"images": self.images, "classes": classes}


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
        except UnidentifiedImageError:
            self.answer(HTTPStatus.BAD_REQUEST, {"error": "send a JPEG, PNG or PPM image"})
        except (OSError, SyntaxError, ValueError, Image.DecompressionBombError) as error:
            self.answer(HTTPStatus.BAD_REQUEST, {"error": f"cannot read the image: {error}"})
        else:
            self.answer(HTTPStatus.OK, result)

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
