"""Runs in a container, and prints its site and each coming move."""

import json
import socket
import time

site = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
site.connect(("godwit-site", 4153))
site.settimeout(1)
known = b""
while True:
    try:
        # The site answers once it has something else to say than this.
        site.send(known)
        known = site.recv(1024)
    except TimeoutError:
        continue
    except OSError:  # The site's daemon restarts.
        time.sleep(1)
        continue
    notice: dict[str, str | None] = json.loads(known)
    print(f"moving to {notice['moving_to']}" if notice["moving_to"] else f"at {notice['site']}", flush=True)
