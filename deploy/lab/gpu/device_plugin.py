"""A kubelet's device plugin that hands out the pretend GPU by its CDI name. It needs the package python3-grpcio."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc

DIRECTORY = "unix:///var/lib/kubelet/device-plugins"
CDI_NAME = b"k8s.device-plugin.nvidia.com/gpu=0"


def field(number: int, value: bytes) -> bytes:
    """A protobuf field with less than 128 bytes."""
    return bytes([number << 3 | 2, len(value)]) + value


def list_and_watch(_request: bytes, _context: object) -> Iterator[bytes]:
    yield field(1, field(1, b"0") + field(2, b"Healthy"))
    threading.Event().wait()


def main() -> None:
    methods = {
        "GetDevicePluginOptions": grpc.unary_unary_rpc_method_handler(lambda *_: b""),
        "ListAndWatch": grpc.unary_stream_rpc_method_handler(list_and_watch),
        "Allocate": grpc.unary_unary_rpc_method_handler(lambda *_: field(1, field(5, field(1, CDI_NAME)))),
    }
    server = grpc.server(ThreadPoolExecutor(4), [grpc.method_handlers_generic_handler("v1beta1.DevicePlugin", methods)])
    server.add_insecure_port(f"{DIRECTORY}/pretend.sock")
    server.start()
    kubelet = grpc.insecure_channel(f"{DIRECTORY}/kubelet.sock", [("grpc.default_authority", "localhost")])
    register = kubelet.unary_unary("/v1beta1.Registration/Register")
    register(field(1, b"v1beta1") + field(2, b"pretend.sock") + field(3, b"nvidia.com/gpu"))
    server.wait_for_termination()


if __name__ == "__main__":
    main()
