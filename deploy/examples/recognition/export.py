"""Downloads ResNet-18 from Hugging Face and writes it as an ONNX model, with its labels.

Usage: export.py DIRECTORY

The graph is built from the published weights directly, which saves installing PyTorch.
"""

import json
import sys
from pathlib import Path
from typing import Any

import onnx
from huggingface_hub import hf_hub_download
from onnx import TensorProto, helper, numpy_helper
from safetensors.numpy import load_file

WEIGHTS = "timm/resnet18.a1_in1k"
# The weights come without class names. This model's configuration has those of ImageNet-1k.
LABELS = "microsoft/resnet-50"


class Graph:
    """The nodes of a ResNet, named as timm names its weights."""

    def __init__(self) -> None:
        self.weights = load_file(hf_hub_download(WEIGHTS, "model.safetensors"))
        self.nodes: list[onnx.NodeProto] = []

    def add(self, operator: str, inputs: list[str], **attributes: Any) -> str:
        output = f"{operator}_{len(self.nodes)}"
        self.nodes.append(helper.make_node(operator, inputs, [output], **attributes))
        return output

    def convolve(self, x: str, conv: str, norm: str, stride: int) -> str:
        """A convolution and its batch normalization."""
        padding = self.weights[f"{conv}.weight"].shape[-1] // 2
        x = self.add("Conv", [x, f"{conv}.weight"], strides=[stride] * 2, pads=[padding] * 4)
        parts = ("weight", "bias", "running_mean", "running_var")
        return self.add("BatchNormalization", [x, *(f"{norm}.{part}" for part in parts)])

    def block(self, x: str, name: str) -> str:
        """A residual block, which halves the resolution if it has weights for that."""
        stride = 2 if f"{name}.downsample.0.weight" in self.weights else 1
        y = self.add("Relu", [self.convolve(x, f"{name}.conv1", f"{name}.bn1", stride)])
        y = self.convolve(y, f"{name}.conv2", f"{name}.bn2", 1)
        if stride == 2:
            x = self.convolve(x, f"{name}.downsample.0", f"{name}.downsample.1", stride)
        return self.add("Relu", [self.add("Add", [x, y])])


def resnet18() -> onnx.ModelProto:
    graph = Graph()
    x = graph.add("Relu", [graph.convolve("image", "conv1", "bn1", 2)])
    x = graph.add("MaxPool", [x], kernel_shape=[3, 3], strides=[2, 2], pads=[1] * 4)
    for layer in range(1, 5):
        for block in range(2):
            x = graph.block(x, f"layer{layer}.{block}")
    x = graph.add("Flatten", [graph.add("GlobalAveragePool", [x])])
    x = graph.add("Softmax", [graph.add("Gemm", [x, "fc.weight", "fc.bias"], transB=1)])

    used = {name for node in graph.nodes for name in node.input}
    weights = [numpy_helper.from_array(array, name) for name, array in graph.weights.items() if name in used]
    image = helper.make_tensor_value_info("image", TensorProto.FLOAT, [1, 3, 224, 224])
    classes = helper.make_tensor_value_info(x, TensorProto.FLOAT, [1, 1000])
    body = helper.make_graph(graph.nodes, "resnet18", [image], [classes], weights)
    return helper.make_model(body, ir_version=8, opset_imports=[helper.make_opsetid("", 17)])


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: export.py DIRECTORY")
    directory = Path(sys.argv[1])
    directory.mkdir(parents=True, exist_ok=True)
    onnx.save(resnet18(), directory / "model.onnx")
    names = json.loads(Path(hf_hub_download(LABELS, "config.json")).read_text())["id2label"]
    (directory / "labels.json").write_text(json.dumps([names[str(index)] for index in range(len(names))]))


if __name__ == "__main__":
    main()
