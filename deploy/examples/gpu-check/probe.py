"""A service that keeps a random number in a GPU, by CUDA's driver API. check.sh moves it.

probe.py idle|own|worker    serves: without the GPU, with it in this process, or with it in a child
probe.py status             prints the number, and whether the GPU has it
probe.py release|acquire    ends or starts the child
"""

import ctypes
import os
import signal
import socket
import subprocess
import sys

ADDRESS = ("127.0.0.1", 8000)


class Gpu:
    """An allocation that holds some bytes."""

    def __init__(self, content: bytes) -> None:
        self.cuda, self.content = ctypes.CDLL("libcuda.so.1"), content
        context, self.address, self.size = ctypes.c_void_p(), ctypes.c_uint64(), ctypes.c_size_t(len(content))
        self.call("cuInit", 0)
        self.call("cuDevicePrimaryCtxRetain", ctypes.byref(context), 0)
        self.call("cuCtxSetCurrent", context)
        self.call("cuMemAlloc_v2", ctypes.byref(self.address), self.size)
        self.call("cuMemcpyHtoD_v2", self.address, content, self.size)

    def call(self, name: str, *arguments: object) -> None:
        if code := self.cuda[name](*arguments):
            sys.exit(f"{name} failed with CUDA's error {code}")

    def verdict(self) -> str:
        found = ctypes.create_string_buffer(len(self.content))
        self.call("cuMemcpyDtoH_v2", found, self.address, self.size)
        return "ok" if found.raw == self.content else "damaged"


def start_worker() -> tuple[subprocess.Popen[str], str]:
    worker = subprocess.Popen([sys.executable, __file__, "child"], stdout=subprocess.PIPE, text=True)
    assert worker.stdout
    return worker, worker.stdout.readline().strip() or "failed"


def serve(mode: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    number, listener = os.urandom(8), socket.create_server(ADDRESS)
    gpu = Gpu(number) if mode == "own" else None
    worker, verdict = start_worker() if mode == "worker" else (None, "none")
    while True:
        with listener.accept()[0] as client:
            word = client.recv(16)
            if word == b"release" and worker:
                worker.kill()
                worker.communicate()
                worker, verdict = None, "none"
            elif word == b"acquire" and not worker:
                worker, verdict = start_worker()
            client.sendall(f"{number.hex()} {gpu.verdict() if gpu else verdict}".encode())


def main(word: str) -> None:
    if word in ("idle", "own", "worker"):
        serve(word)
    elif word == "child":
        print(Gpu(b"child").verdict(), flush=True)
        signal.pause()
    else:
        with socket.create_connection(ADDRESS, timeout=25) as service:
            service.sendall(word.encode())
            print(service.recv(64).decode())


if __name__ == "__main__":
    main(sys.argv[1])
