#!/usr/bin/env bash
# Usage: client.sh HOST. Sends each number on its input to nginx and prints the echo, one per line. It uses a single
# connection and never reconnects.
set -euo pipefail

exec 3<>"/dev/tcp/$1/80"
while read -r number; do
  printf 'GET /echo?n=%s HTTP/1.1\r\nHost: %s\r\n\r\n' "$number" "$1" >&3
  while read -r header <&3 && [[ $header != $'\r' ]]; do :; done
  read -r answer <&3
  echo "$answer"
done
