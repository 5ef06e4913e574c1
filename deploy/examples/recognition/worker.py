"""Runs the model, on an accelerator if ONNX Runtime has one. Only this process opens the device, and it keeps no state.

It writes an empty line once the model is loaded. Then it reads images, each after a line with its length, and answers
each with a line of JSON.
"""

import io
import json
import os
import sys
from pathlib import Path

import numpy as np
import onnxruntime
from PIL import Image, ImageOps, UnidentifiedImageError

SIDE = 224
CLASSES_SHOWN = 3
# This bound keeps a request within the container's memory.
PIXELS_MAX = 16_000_000
# The statistics of ImageNet, with which the model was trained.
MEAN = np.array([0.485, 0.456, 0.406], dtype=np.float32)
DEVIATION = np.array([0.229, 0.224, 0.225], dtype=np.float32)
PROVIDERS = ["CUDAExecutionProvider", "CPUExecutionProvider"]


class Model:
    def __init__(self, directory: Path) -> None:
        options = onnxruntime.SessionOptions()
        # A pool would have a thread for each core of the first site, and each thread lengthens a freeze.
        options.intra_op_num_threads = 1
        providers = [name for name in PROVIDERS if name in onnxruntime.get_available_providers()]
        self.session = onnxruntime.InferenceSession(directory / "model.onnx", options, providers)
        self.labels: list[str] = json.loads((directory / "labels.json").read_text())

    def recognise(self, encoded: bytes) -> dict[str, object]:
        try:
            image = Image.open(io.BytesIO(encoded), formats=["JPEG", "PNG", "PPM"])
            if image.width * image.height > PIXELS_MAX:
                raise ValueError(f"it has more than {PIXELS_MAX} pixels")
            square = ImageOps.fit(image.convert("RGB"), (SIDE, SIDE))
        except UnidentifiedImageError:
            return {"error": "send a JPEG, PNG or PPM image"}
        except (OSError, SyntaxError, ValueError, Image.DecompressionBombError) as error:
            return {"error": f"cannot read the image: {error}"}
        pixels = (np.asarray(square, dtype=np.float32) / 255 - MEAN) / DEVIATION
        scores = self.session.run(None, {"image": pixels.transpose(2, 0, 1)[np.newaxis]})[0][0]
        best = np.argsort(-scores)[:CLASSES_SHOWN]
        return {"classes": [{"label": self.labels[index], "score": round(float(scores[index]), 3)} for index in best]}


def main() -> None:
    # What the libraries print goes to the log.
    answers = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)
    model = Model(Path(sys.argv[1]))
    print(file=answers)
    while length := sys.stdin.buffer.readline():
        print(json.dumps(model.recognise(sys.stdin.buffer.read(int(length)))), file=answers)


if __name__ == "__main__":
    main()
