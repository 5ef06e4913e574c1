"""Generates sockets of each family. All traffic stays in the container."""

import os
import select
import socket
import struct
from socket import AF_INET, AF_INET6, AF_UNIX, MSG_DONTWAIT, SOCK_DGRAM, SOCK_RAW, SOCK_STREAM, SOL_SOCKET

from kernel import attempt, read
from options import scramble
from probe import digest, drain, events

# The longest wait for a packet that is on its way.
WAIT_MS = 5000
IP_RECVERR = 11
SHUTDOWNS = {"read": socket.SHUT_RD, "write": socket.SHUT_WR, "both": socket.SHUT_RDWR}


def local_address(case):
    host = case.pick("host", "127.0.0.1", "127.0.0.1", "::1", "::ffff:127.0.0.1", "link-local")
    if host != "link-local":
        return AF_INET6 if ":" in host else AF_INET, (host, 0)
    for address, index, *_ in map(str.split, read("/proc/net/if_inet6").splitlines()):
        if address.startswith("fe80"):
            return AF_INET6, (socket.inet_ntop(AF_INET6, bytes.fromhex(address)), 0, 0, int(index, 16))
    return AF_INET6, ("::1", 0)


def closed_port(address):
    return address[0], 9, *address[2:]


def shut_down(case, sock):
    if how := case.pick("shutdown", "", "", "", "", *SHUTDOWNS):
        attempt(sock.shutdown, SHUTDOWNS[how])


def receive(sock, length):
    data = b""
    while len(data) < length and events(sock, select.POLLIN, WAIT_MS):
        if not isinstance(part := attempt(sock.recv, 1 << 20, MSG_DONTWAIT), bytes) or not part:
            return digest(data), part
        data += part
    return digest(data)


def accept(listener):
    events(listener, select.POLLIN, WAIT_MS)
    listener.setblocking(False)
    return listener.accept()[0]


def pending_error(case, sock):
    case.use("error", sock.getsockopt, SOL_SOCKET, socket.SO_ERROR)


def tcp(case):
    family, address = local_address(case)
    state = case.pick(
        "state",
        *["new", "bound", "listening", "refused", "unaccepted", "open", "open", "open", "orphan", "reset", "ended"],
    )
    sock = socket.socket(family)
    if state == "refused":
        sock.setblocking(False)
        sock.connect_ex(closed_port(address))
        events(sock, select.POLLERR, WAIT_MS)
    elif state != "new":
        sock.bind(address)
    if state in ("new", "bound", "refused"):
        pending_error(case, case.keep("socket", scramble(case, sock)))
        return
    sock.listen(case.pick("backlog", 1, 5, 128))
    case.keep("listener", sock)
    case.look("backlog", lambda: sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 32)[24:])
    if state == "listening":
        scramble(case, sock)
        return
    client = socket.socket(family)
    client.connect(sock.getsockname())
    sent = client.send(case.data(), MSG_DONTWAIT) if case.maybe("data", 2) else 0
    if state == "unaccepted":
        case.keep("client", client)
        case.use("accepted", lambda: receive(accept(sock), sent))
    else:
        connection(case, client, accept(sock), sent)


def connection(case, client, server, sent):
    state = case.traits["state"]
    pending_error(case, case.keep("server", server))
    case.look("state", server.getsockopt, socket.IPPROTO_TCP, socket.TCP_INFO, 1)
    if case.pick("urgent", False):
        client.send(b"!", socket.MSG_OOB)
        case.use("urgent", server.recv, 1, socket.MSG_OOB | MSG_DONTWAIT)
    if state == "open":
        shut_down(case, case.keep("client", scramble(case, client)))
        case.look("large-segments", lambda: server.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) > 1300)
        case.use("data", receive, server, sent)
        case.use("more", lambda: receive(server, client.send(b"more")))
        return
    if state == "reset":
        client.setsockopt(SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    elif state == "ended":
        server.shutdown(socket.SHUT_WR)
    client.close()
    events(server, select.POLLRDHUP, WAIT_MS)
    case.use("data", receive, server, sent + 1)


def messages(sock, describe_sender=lambda sender: sender):
    """The queued messages, with their senders, descriptors and credentials."""
    found = {"data": [], "senders": [], "control": []}
    sock.setblocking(False)
    while len(found["data"]) < 8:
        if isinstance(message := attempt(sock.recvmsg, 1 << 16, 1024), str):
            return found | {"end": message}
        found["data"].append(digest(message[0]))
        found["senders"].append(describe_sender(message[3]))
        for level, kind, value in message[1]:
            if (level, kind) == (SOL_SOCKET, socket.SCM_RIGHTS):
                found["control"].append(drain(*struct.unpack("i", value)))
            elif (level, kind) == (SOL_SOCKET, socket.SCM_CREDENTIALS):
                pid, *owner = struct.unpack("iII", value)
                found["control"].append((pid == os.getpid(), owner))
    return found


def udp(case):
    family, address = local_address(case)
    state = case.pick("state", "new", "bound", "connected", "queued", "refused", "member")
    sock, peer = (case.keep(name, socket.socket(family, SOCK_DGRAM)) for name in ("socket", "peer"))
    pending_error(case, sock)
    peer.bind(address)
    if case.pick("transparent", False):
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
    if state in ("bound", "connected", "queued"):
        sock.bind(address)
    if state == "connected":
        sock.connect(peer.getsockname())
        shut_down(case, sock)
        case.use("more", lambda: receive(peer, sock.send(b"more")))
    elif state == "queued":
        peer.sendto(case.data(), sock.getsockname())
        events(sock, select.POLLIN, WAIT_MS)
        case.use("queue", messages, sock, lambda sender: sender == peer.getsockname())
    elif state == "refused":
        sock.connect(closed_port(address))
        sock.setsockopt(socket.IPPROTO_IP, IP_RECVERR, case.pick("error-queue", False))
        sock.send(b"?")
        events(sock, select.POLLERR, WAIT_MS)
        return
    elif state == "member":
        group = bytes([239, 1, 2, case.random.randrange(8), 127, 0, 0, 1])
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, group)
        case.use("leave", sock.setsockopt, socket.IPPROTO_IP, socket.IP_DROP_MEMBERSHIP, group)
    scramble(case, sock)


def raw(case):
    """Raw and packet sockets have the protocol numbers for experiments, so they receive nothing."""
    kind, address = {
        "raw": ((AF_INET, SOCK_RAW, 253), ("127.0.0.1", 0)),
        "raw6": ((AF_INET6, SOCK_RAW, 253), ("::1", 0)),
        "ping": ((AF_INET, SOCK_DGRAM, socket.IPPROTO_ICMP), ("127.0.0.1", 0)),
        "packet": ((socket.AF_PACKET, SOCK_RAW, 0), ("lo", 0x88B5)),
    }[case.pick("family", "raw", "raw6", "ping", "packet")]
    if isinstance(sock := attempt(socket.socket, *kind), str):
        return
    if case.maybe("bound", 2):
        sock.bind(address)
    if case.pick("connected", False):
        attempt(sock.connect, address)
    case.keep("socket", scramble(case, sock))


def netlink(case):
    sock = socket.socket(socket.AF_NETLINK, getattr(socket, case.pick("type", "SOCK_RAW", "SOCK_DGRAM")))
    if case.maybe("bound", 2):
        sock.bind((0, case.pick("groups", 0, 0x80)))
        scramble(case, sock)
    case.keep("socket", sock)
    acknowledged_noop = struct.pack("IHHII", 16, 1, 5, 1, 0)
    if case.pick("unread", False):
        sock.send(acknowledged_noop)
    case.use("answer", lambda: sock.send(acknowledged_noop) and sock.recv(100)[:12])


def bind_unix(case, sock):
    """Returns the address at which the socket is reached."""
    name, path = case.pick("name", *["path", "relative", "abstract", "automatic", "renamed", "linked"]), case.path()
    os.chdir(os.path.dirname(path))
    sock.bind({"relative": case.name, "abstract": f"\0{path}", "automatic": ""}.get(name, path))
    os.chdir("/")
    if name in ("abstract", "automatic"):
        return sock.getsockname()
    os.chmod(path, case.pick("mode", 0o777, 0o660))
    os.chown(path, case.pick("owner", 0, 1000), 1000)
    if name in ("renamed", "linked"):
        (os.rename if name == "renamed" else os.link)(path, path := f"{path}.new")
    case.look("file", lambda: [os.stat(path)[index] for index in (0, 3, 4, 5)])
    return path


def unix(case):
    kind = getattr(socket, case.pick("type", "SOCK_STREAM", "SOCK_DGRAM", "SOCK_SEQPACKET"))
    state = case.pick("state", "new", "bound", "listening", "unaccepted", "connected", "connected", "pair", "pair")
    if state == "pair":
        os.setegid(case.pick("group", 0, 1000))
        pair = socket.socketpair(AF_UNIX, kind)
        os.setegid(0)
        return exchange(case, *pair)
    sock = socket.socket(AF_UNIX, kind)
    address = state != "new" and bind_unix(case, sock)
    if kind != SOCK_DGRAM and state not in ("new", "bound"):
        sock.listen(5)
    if state in ("new", "bound", "listening"):
        case.keep("socket", scramble(case, sock))
        return case.use("connect", lambda: address and socket.socket(AF_UNIX, kind).connect(address))
    os.setegid(case.pick("group", 0, 1000))
    client = socket.socket(AF_UNIX, kind)
    if case.maybe("named-client"):
        client.bind(f"\0{case.name}")
    client.connect(address)
    os.setegid(0)
    if case.maybe("unlinked", 6) and isinstance(address, str):
        os.unlink(address)
    if kind == SOCK_DGRAM:
        return exchange(case, client, sock)
    case.keep("listener", sock)
    if state == "connected":
        return exchange(case, client, accept(sock))
    if case.pick("early-data", False):
        client.send(case.data())
    case.use("send", case.keep("sender", client).send, b"more")
    return case.use("accepted", lambda: messages(accept(sock)))


def exchange(case, sender, receiver):
    receiver.setsockopt(SOL_SOCKET, socket.SO_PASSCRED, case.maybe("credentials", 5))
    for _ in range(case.pick("messages", 0, 1, 3)):
        sender.send(case.data())
    if sender.type != SOCK_STREAM and case.maybe("empty-message", 6):
        sender.send(b"")
    if case.maybe("rights", 5):
        reader, writer = os.pipe()
        os.write(writer, b"in flight")
        socket.send_fds(sender, [b"rights"], [reader])
        os.close(reader)
    shut_down(case, sender)
    pending_error(case, case.keep("receiver", receiver))
    case.use("queue", messages, receiver)
    # A queue with descriptors is refused if the named sender of its datagrams has closed.
    must_stay = sender.type == SOCK_DGRAM and case.traits["rights"] and sender.getsockname()
    if case.pick("closed", not must_stay, False, False, False):
        sender.close()
    else:
        case.use("send", case.keep("sender", scramble(case, sender)).send, b"more")
        case.use("more", receiver.recv, 100)


KINDS = [tcp, tcp, tcp, udp, udp, raw, netlink, unix, unix, unix]
