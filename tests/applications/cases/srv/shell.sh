#!/bin/bash
# An entrypoint that logs through tee. Each write opens its pipe again, which needs the pipe's owner.
set -e
exec > >(tee /tmp/log) 2>&1
for ((n = 1; ; n++)); do
  echo "line $n" >/dev/stderr
  sleep 0.1
done
