"""Runs in a vehicle, and prints what happens to its containers. Usage: vehicle.py [SOCKET]"""

import json
import socket
import sys

with socket.socket(socket.AF_UNIX) as events:
    events.connect(sys.argv[1] if len(sys.argv) > 1 else "/run/godwit-client/client.events")
    for line in events.makefile():
        event: dict[str, str] = json.loads(line)
        if event["event"] == "moving":
            print(f"{event['container']} will move to {event['to']}", flush=True)
        else:
            print(f"{event.get('container', 'the vehicle')}: {event['event']} at {event['site']}", flush=True)
