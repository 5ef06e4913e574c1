"""ONNX Runtime, with its thread pool, and the vector code of numpy give the same results bit for bit."""

import numpy
import onnxruntime
from lines import serve

from onnx import TensorProto, helper, numpy_helper

SIZE = 512
random = numpy.random.default_rng(1)
weights = numpy_helper.from_array(random.standard_normal((SIZE, SIZE), numpy.float32), "weights")
nodes = [helper.make_node("MatMul", ["x", "weights"], ["product"]), helper.make_node("Softmax", ["product"], ["y"])]
x, y = (helper.make_tensor_value_info(name, TensorProto.FLOAT, [64, SIZE]) for name in "xy")
graph = helper.make_graph(nodes, "scores", [x], [y], [weights])
model = helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 13)])

options = onnxruntime.SessionOptions()
options.intra_op_num_threads = 3
session = onnxruntime.InferenceSession(model.SerializeToString(), options)
sample = {"x": random.standard_normal((64, SIZE), numpy.float32)}


def results():
    scores = session.run(None, sample)[0]
    return [array.tobytes() for array in (scores, numpy.exp(scores), numpy.sort(scores), numpy.fft.rfft(scores))]


first = results()


def check(_):
    assert results() == first


serve(check)
