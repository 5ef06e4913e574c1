# shellcheck shell=bash
# Runs Debian's firewalld or ufw in a site. Their rules are in the site's network namespace, and their D-Bus is the site's own.

firewall_command() {
  [ $# -eq 2 ] && [[ $2 =~ ^(firewalld|ufw)$ ]] || die "firewall: SITE, and firewalld or ufw"
  check_machine
  running "$1" >/dev/null
  if ! "$LAB_HOME/lab" exec "$1" test -x "/usr/sbin/$2"; then
    local kept
    kept=$(take_lock && packages_kept "$2")
    packages_install "$1" "$kept"
  fi
  "start_$2" "$1"
}

start_ufw() { "$LAB_HOME/lab" exec "$1" ufw --force enable >&2; }

# Docker looks for D-Bus only when it starts.
start_firewalld() {
  "$LAB_HOME/lab" exec "$1" sh -euc '
    if ! pgrep -x dbus-daemon >/dev/null; then
      [ ! -s /run/docker.pid ] || kill "$(cat /run/docker.pid)"
      while pgrep -x dockerd >/dev/null; do sleep 0.1; done
      mkdir -p /run/dbus
      dbus-daemon --system --fork </dev/null >/dev/null 2>&1
    fi
    pgrep -x firewalld >/dev/null || setsid -f firewalld --nofork --log-target console </dev/null >>/var/log/firewalld.log 2>&1'
  wait_for 120 "$LAB_HOME/lab" exec "$1" firewall-cmd --quiet --state ||
    die "site $1: firewalld does not start: $("$LAB_HOME/lab" exec "$1" tail -n 3 /var/log/firewalld.log)"
  start_command "$1"
}
