"""A peer outside the mesh. It answers each message by TCP, UDP or ICMP echo with the message and its sender's address."""

import contextlib
import socket
import struct
import threading

HOST, PORT = "10.99.0.254", 5684


def answer(message, sender):
    return message + f" {sender[0]}:{sender[1]}".encode().ljust(24)


def stream(client, sender):
    with client, contextlib.suppress(OSError):
        while message := client.recv(100):
            client.send(answer(message, sender))


def tcp(listener):
    background(stream, *listener.accept())


def udp(one):
    message, sender = one.recvfrom(100)
    one.sendto(answer(message, sender), sender)


def icmp(one):
    packet, (host, _) = one.recvfrom(2000)
    if packet[20] == 8:
        rest = packet[24:28] + answer(packet[28:], (host, int.from_bytes(packet[24:26], "big")))
        one.sendto(struct.pack("!HH", 0, -int.from_bytes(rest, "big") % 0xFFFF) + rest, (host, 0))


def background(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def repeat(step, one):
    while True:
        with contextlib.suppress(OSError):
            step(one)


background(repeat, tcp, socket.create_server((HOST, PORT)))
for step, kind, protocol in (udp, socket.SOCK_DGRAM, 0), (icmp, socket.SOCK_RAW, socket.IPPROTO_ICMP):
    one = socket.socket(socket.AF_INET, kind, protocol)
    one.bind((HOST, PORT))
    background(repeat, step, one)
while True:
    print(input(), flush=True)
