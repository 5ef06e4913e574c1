"""A proxy whose backend always has a backlog on its UNIX socket, and clients that wait in silence for late answers.

Without arguments this is the server. With a host and a port it is the load, which answers a line with its count of failures.
"""

import asyncio
import socket
import sys
import threading
import time

BACKEND = "/tmp/backend"


def backend(listener):
    while True:
        with listener.accept()[0] as one:
            time.sleep(0.02)
            one.sendall(one.recv(100))


async def ask(connecting, line):
    reader, writer = await connecting
    writer.write(line)
    answer = await reader.readline()
    writer.close()
    return answer


async def proxy(reader, writer):
    while line := await reader.readline():
        late = line == b"late\n"
        writer.write(await (asyncio.sleep(2, line) if late else ask(asyncio.open_unix_connection(BACKEND), line)))
    writer.close()


async def serve():
    threading.Thread(target=backend, args=[socket.create_server(BACKEND, family=socket.AF_UNIX)]).start()
    await (await asyncio.start_server(proxy, "0.0.0.0", 7000, backlog=1000)).serve_forever()


async def load(*address):
    ended = asyncio.ensure_future(asyncio.to_thread(input))

    async def busy():
        reader, writer = await asyncio.open_connection(*address)
        while not ended.done():
            writer.write(b"now\n")
            assert await asyncio.wait_for(reader.readline(), 30) == b"now\n"

    async def patient():
        assert await asyncio.wait_for(ask(asyncio.open_connection(*address), b"late\n"), 30) == b"late\n"

    clients = [asyncio.create_task(busy()) for _ in range(4)]
    while not ended.done():
        clients.append(asyncio.create_task(patient()))
        await asyncio.sleep(0.05)
    failures = [repr(one) for one in await asyncio.gather(*clients, return_exceptions=True) if one]
    print(f"{len(failures)} of {len(clients)} failed", *set(failures), flush=True)


asyncio.run(load(*sys.argv[1:]) if sys.argv[1:] else serve())
