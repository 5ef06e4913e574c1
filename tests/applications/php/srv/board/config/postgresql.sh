#!/bin/sh
# Creates a database in an empty /data, and serves it.
set -eu
if [ "$(id -u)" = 0 ]; then
  chown postgres: /data
  exec setpriv --reuid postgres --regid postgres --init-groups sh "$0"
fi
export PATH="/usr/lib/postgresql/17/bin:$PATH" PGDATA=/data
if [ ! -e /data/PG_VERSION ]; then
  initdb --auth trust --no-sync
  echo 'host all all all trust' >>/data/pg_hba.conf
  echo 'CREATE TABLE posts (author text, number bigint, PRIMARY KEY (author, number))' | postgres --single postgres
fi
exec postgres -c listen_addresses='*' -c jit=off
