#!/bin/sh
# services.sh SCANNER...: lays out services as s6-overlay does, as links in /run/service, and becomes their scanner.
# services.sh add NAME: adds a service.
set -eu

# Each start of a service is a line in /run/starts.
add() {
  mkdir -p "/run/servicedirs/$1"
  printf '#!/bin/sh\necho %s >>/run/starts\nexec sleep 100000\n' "$1" >"/run/servicedirs/$1/run"
  chmod 755 "/run/servicedirs/$1/run"
}

if [ "$1" = add ]; then
  add "$2"
  exec ln -s "/run/servicedirs/$2" /run/service/
fi
mkdir /run/service
for name in web cron db queue mail cache; do add "$name"; done
add web/log
ln -s /run/servicedirs/* /run/service/
exec "$@" /run/service
