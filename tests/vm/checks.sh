# shellcheck shell=bash disable=SC2154 # tests/vm.sh and image.sh set cache, logs, deb, image, arch and kernel
# shellcheck disable=SC2016 # commands in single quotes are expanded in a guest
# What tests/vm.sh does and checks in the guests, in the order in which it runs.

# An emulated processor is about ten times slower.
DEADLINE_SCALE=10

# Before Linux 6.7 half of all connections have an odd TCP timestamp: with this many, some do.
CLIENTS=8
KEYS=100

# All that the package or a site could leave behind.
TRACES='find /etc /usr /var/lib /run /sys/fs/cgroup -iname "*godwit*" ! -path "/run/systemd/*" ! -path "/run/udev/*"
  cat /etc/docker/daemon.json 2>/dev/null || true
  docker ps --all --quiet; docker volume ls --quiet; docker network ls --format "{{.Name}}"
  { iptables-save; ip6tables-save; } | grep -e godwit -e 10.77. -e " fd" || true
  if command -v nft >/dev/null; then nft list tables | grep godwit || true; fi
  ip -brief link | grep godwit || true
  for family in -4 -6; do ip $family rule; ip $family route show table all | grep "proto 103" || true; done
  grep godwit /proc/mounts /sys/kernel/security/apparmor/profiles || true
  ps -eo comm= | grep -E "godwit|conmon|redis" || true'

# freezes N: how often the site of guest N has frozen a container for a move.
freezes() { on "$1" 'journalctl -u godwit --no-pager | grep -ac "begin.* action=Freeze" || true'; }

# expect WHAT EXPECTED FOUND
expect() { [[ $3 == "$2" ]] || die "$1: expected '$2', found '$3'"; }

# The lab's own test cannot show this on a host with cgroup v1.
lab_leaves_cgroups_as_they_were() {
  on 2 'cat >cgroup.sh' <deploy/lab/lib/cgroup.sh
  on 2 'LAB_NAME=one LAB_DIR=$PWD; . ./cgroup.sh
    before=$(cat /sys/fs/cgroup/cgroup.subtree_control)
    cgroup_make s1
    test "$(cat /sys/fs/cgroup/cgroup.subtree_control)" != "$before"
    cgroup_remove s1
    cgroup_remove_lab
    cgroup_restore_root
    test "$(cat /sys/fs/cgroup/cgroup.subtree_control)" = "$before"' || die "the lab leaves controllers enabled in the root cgroup"
}

install_package() {
  say "installing the package"
  both install_in
}

install_in() {
  on "$1" "$TRACES" >"$logs/g$1.before"
  tar -c -C "$image" debs redis.tar | on "$1" 'tar -x'
  on "$1" 'cat >godwit.deb' <"$deb"
  on "$1" 'DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends ./debs/needed/*.deb ./godwit.deb
    systemctl restart systemd-networkd
    test -s /usr/share/man/man1/godwit-migrate.1.gz
    test -x /usr/lib/godwit/diag-modules
    test -s /usr/share/bash-completion/completions/godwit
    ! command -v criu' >"$logs/g$1.install" 2>&1 || die "installing in g$1: $(tail -n 5 "$logs/g$1.install")"
}

found_mesh() {
  say "founding a mesh"
  local n
  for n in 1 2; do on "$n" "godwit init --name g$n --address 192.0.2.$n 2>/dev/null"; done >"$logs/members"
  # The guests have no time service, and read their clocks to the second when they boot.
  on 1 'godwit genesis create --name harbour --clock-bound-ms 5000 -' <"$logs/members" >"$logs/genesis.toml"
  both start_site
  for n in 1 2; do eventually "g$n hears the other site" hears_other "$n"; done
  on_bridge ip route add 10.77.0.0/16 via 192.0.2.1
}

start_site() {
  on "$1" 'cat >/etc/godwit/genesis.toml' <"$logs/genesis.toml"
  # Emulated CPUs are busy throughout, and a site would shed the container under test.
  on "$1" "printf '%s\n' 'deadline_scale = $DEADLINE_SCALE' 'cpu_threshold = 1000' >>/etc/godwit/godwit.toml"
  # The last release refuses a setting that it does not know, but not a variable.
  on "$1" 'cd /etc/systemd/system; mkdir -p godwit.service.d
    printf "[Service]\nEnvironment=GODWIT_ROUTED_NETWORKS=192.0.2.0/24\n" >godwit.service.d/routed.conf; systemctl daemon-reload'
  on "$1" 'godwit doctor --fix >/dev/null 2>&1 || true; godwit doctor --json 2>/dev/null || true' >"$logs/g$1.doctor"
  expect "failed checks of g$1" clock "$(jq -r '.[] | select(.verdict == "fail") | .name' "$logs/g$1.doctor")"
  on "$1" 'systemctl --quiet enable --now godwit'
}

hears_other() { on "$1" 'godwit sites --json' | other_site_has_room; }

# Reads `godwit sites --json`: the other site takes containers, and has the processor time for one.
other_site_has_room() {
  jq -e '.[] | select(.local | not) | .capacity
    | .accepting and (.stale | not) and .cpu_m.used < .cpu_m.total / 2'
}

# move FROM TO NAME
move() {
  say "moving $3 from g$1 to g$2"
  eventually "g$2 can take it" hears_other "$1"
  on "$1" "godwit migrate $3 --wait" >>"$logs/moves" 2>&1 || die "the move failed: $(tail -n 5 "$logs/moves")"
  eventually "g$1 has released it" on "$1" '! pgrep -x redis-server'
}

mesh_address() { on 1 'godwit ps --json' | jq -r '.[0].address'; }

# fill_redis ADDRESS: connects the clients, and sets the keys.
fill_redis() {
  address=$1
  eventually "redis listens" on_bridge timeout 10 bash -c "</dev/tcp/$address/6379"
  connect_clients
  local key
  for ((key = 0; key < KEYS; key++)); do expect "SET" +OK "$(ask 0 "SET key$key value$key")"; done
}

# Both guests get the image beforehand, because copying it would take most of the first move.
found_mesh_with_redis_image() {
  both load_redis_image
  found_mesh
}

load_redis_image() { guest_image redis:latest '["/usr/bin/redis-server"]' | on "$1" 'docker load >/dev/null'; }

# guest_image NAME COMMAND_JSON [LAYER]: prints an image archive with one layer, by default redis.tar.
guest_image() {
  local at layer=${3:-$image/redis.tar}
  at=$(mktemp -d -p "$cache/run")
  jq -n --argjson command "$2" --arg sum "$(sha256sum <"$layer")" --arg architecture "$arch" \
    '{os: "linux", $architecture, config: {Cmd: $command}, rootfs: {type: "layers", diff_ids: ["sha256:" + $sum[:64]]}}' >"$at/config.json"
  jq -n --arg name "$1" --arg layer "${layer##*/}" '[{RepoTags: [$name], Config: "config.json", Layers: [$layer]}]' >"$at/manifest.json"
  tar -c -C "$at" manifest.json config.json -C "${layer%/*}" "${layer##*/}"
}

# deploy_redis [OPTION...]: at g1, with keys and clients. The options are redis's.
deploy_redis() {
  say "deploying redis${*:+ $*}"
  on 1 "docker image inspect redis >/dev/null 2>&1 || docker import redis.tar redis >/dev/null
    godwit deploy --name redis --memory 128m --cpus 0.2 redis -- /usr/bin/redis-server --protected-mode no --save '' $* >/dev/null"
  fill_redis "$(mesh_address)"
}

redis_moves_there_and_back() {
  local from to
  for from in 1 2; do
    to=$((3 - from))
    move "$from" "$to" redis
    redis_is_intact
    expect "its oom_score_adj" 0 "$(on "$to" 'cat /proc/$(pgrep -x redis-server)/oom_score_adj')"
    expect "its AppArmor profile" "docker-default (enforce)" "$(on "$to" 'cat /proc/$(pgrep -x redis-server)/attr/current')"
    expect "processes named exe" "" "$(on "$to" 'pgrep -ax exe || true')"
    # Pre-copied pages stay valid only if the source could track writes.
    on "$from" 'journalctl -u godwit --no-pager' | grep -a 'pre-copy finished.* valid=[1-9]' >>"$logs/moves" ||
      die "g$from did not track dirty pages"
    (($(freezes "$from") > 0)) || die "the log of g$from does not show the freeze"
  done
  expect "rp_filter after udev" "0 0" \
    "$(on 1 'udevadm settle; echo $(cat /proc/sys/net/ipv4/conf/godwit-hold/rp_filter /proc/sys/net/ipv4/conf/godwit-tunnel/rp_filter)')"
  [[ $kernel != *16k ]] || expect "the page size" 16384 "$(on 1 'getconf PAGESIZE')"
}

# g1 has firewalld with only the sites' port open, and is the home of the port through which all clients connect.
moves_behind_firewalld() {
  say "installing firewalld in g1"
  on 1 'DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends ./debs/firewalld/*.deb' >"$logs/g1.firewalld" 2>&1 ||
    die "installing firewalld: $(tail -n 5 "$logs/g1.firewalld")"
  eventually "firewalld runs" on 1 'systemctl start firewalld; firewall-cmd --state'
  on 1 'firewall-cmd -q --permanent --add-port=4101/{tcp,udp}; firewall-cmd -q --reload; systemctl restart docker'
  found_mesh_with_redis_image
  eventually "the site's policies are active" on 1 'nft list table inet firewalld | grep "jump.*godwit-forward"'
  on 1 "godwit deploy --name redis --memory 128m --cpus 0.2 --publish 6379:6379 redis -- \
    /usr/bin/redis-server --protected-mode no --save '' >/dev/null"
  fill_redis 192.0.2.1
  redis_moves_there_and_back
  # Under emulation a reload can outlast the 25 s for which D-Bus waits for its answer.
  on 1 'firewall-cmd --reload' >"$logs/g1.reload" 2>&1 || grep -q 'Did not receive a reply' "$logs/g1.reload" ||
    die "reloading firewalld: $(tail -n 5 "$logs/g1.reload")"
  eventually "firewalld has reloaded" on 1 'firewall-cmd --state'
  redis_is_intact
  local host
  for host in 127.0.0.1 ::1; do
    eventually "redis answers at $host" on 1 "exec 3<>/dev/tcp/$host/6379; echo PING >&3; timeout 20 head -n 1 <&3 | grep PONG"
  done
}

# Each client is a process that keeps one TCP connection, and passes lines between it and two named pipes.
requests=() replies=() client_ids=()
connect_clients() {
  local n pipe request reply
  for ((n = 0; n < CLIENTS; n++)); do
    pipe=$cache/run/client$n
    rm -f "$pipe".{in,out}
    mkfifo "$pipe".{in,out}
    exec {request}<>"$pipe.in" {reply}<>"$pipe.out"
    ip netns exec "$NETNS" bash -c 'exec 3<>"/dev/tcp/$0/6379"; cat <&3 >"$1.out" & exec cat "$1.in" >&3' "$address" "$pipe" &
    disown
    requests[n]=$request replies[n]=$reply
    client_ids[n]=$(ask "$n" 'CLIENT ID')
  done
}

disconnect_clients() {
  local descriptor
  for descriptor in "${requests[@]}" "${replies[@]}"; do exec {descriptor}>&-; done
  requests=() replies=()
}

# ask CLIENT COMMAND: redis's reply.
ask() {
  local reply
  printf '%s\r\n' "$2" >&"${requests[$1]}"
  read -r -t 120 -u "${replies[$1]}" reply || die "client $1 got no reply to $2"
  # A string follows its length.
  [[ $reply != \$[0-9]* ]] || read -r -t 120 -u "${replies[$1]}" reply
  echo "${reply%$'\r'}"
}

redis_is_intact() {
  local n
  for ((n = 0; n < CLIENTS; n++)); do expect "the connection of client $n" "${client_ids[n]}" "$(ask "$n" 'CLIENT ID')"; done
  expect "the number of keys" ":$KEYS" "$(ask 0 DBSIZE)"
  for ((n = 0; n < KEYS; n++)); do expect "key$n" "value$n" "$(ask 0 "GET key$n")"; done
}

upgrade_leaves_containers_running() {
  say "upgrading the package"
  local before
  before=$(on 1 'systemctl show --value -p MainPID godwit')
  on 1 'DEBIAN_FRONTEND=noninteractive apt-get install -y -q --reinstall ./godwit.deb' >"$logs/g1.upgrade" 2>&1
  [[ $(on 1 'systemctl show --value -p MainPID godwit') != "$before" ]] || die "the upgrade did not restart godwit"
  eventually "the site is back" hears_other 1
  redis_is_intact
}

stopped_event_loop_is_restarted() {
  say "stopping the event loop of g1"
  local before drop_in=/run/systemd/system/godwit.service.d
  eventually "the daemon has set its watchdog" on 1 "systemctl show --value -p WatchdogUSec godwit | grep -x ${DEADLINE_SCALE}min"
  # The test does not wait that long.
  on 1 "mkdir -p $drop_in; printf '[Service]\nWatchdogSec=60\n' >$drop_in/watchdog.conf; systemctl daemon-reload; systemctl restart godwit"
  eventually "the site is back" hears_other 1
  before=$(on 1 'systemctl show --value -p MainPID godwit')
  on 1 "kill -STOP $before"
  eventually "systemd has killed the daemon" on 1 "! kill -0 $before && journalctl -u godwit --no-pager | grep -a 'Watchdog timeout'"
  on 1 "rm -r $drop_in; systemctl daemon-reload"
  eventually "the site is back" hears_other 1
  redis_is_intact
}

runc_engine_confines_containers() {
  say "switching g2 to the runc engine"
  on 2 'dpkg --install debs/conmon/*.deb
    systemctl stop godwit
    godwit teardown
    echo Y | tee /sys/module/overlay/parameters/metacopy /sys/module/overlay/parameters/redirect_dir
    echo "engine = \"runc\"" >>/etc/godwit/godwit.toml
    godwit doctor --fix || true
    systemctl start godwit' >"$logs/g2.runc" 2>&1 || die "switching the engine: $(tail -n 5 "$logs/g2.runc")"
  eventually "the site is back" hears_other 2
  move 1 2 redis
  redis_is_intact
  expect "its AppArmor profile" "godwit-default (enforce)" "$(on 2 'cat /proc/$(pgrep -x redis-server)/attr/current')"
  # With metacopy this would leave a file without its data in the writable layer, and the next move would be refused.
  on 2 'nsenter --target $(pgrep -x redis-server) --mount /usr/bin/chmod 700 /usr/bin/sleep'
  on 2 'systemctl restart godwit'
  expect "systemd's complaints" "" "$(on 2 'journalctl -u godwit --no-pager | grep "left-over.*conmon" || true')"
  move 2 1 redis
  redis_is_intact
}

reboot_does_not_wait_for_containers() {
  say "rebooting g1 with a container that ignores SIGTERM"
  on 1 'godwit deploy --name deaf --memory 32m --cpus 0.05 redis -- /usr/bin/sleep infinity >/dev/null'
  local boot
  boot=$(on 1 'cat /proc/sys/kernel/random/boot_id')
  on 1 'systemctl reboot' || true
  eventually "g1 has rebooted" on 1 "! grep -q $boot /proc/sys/kernel/random/boot_id"
  grep -aq 'systemd-shutdown' "$cache/run/g1.console" || die "the console does not show the shutdown"
  expect "processes that the shutdown waited for" "" "$(grep -a 'Waiting for process' "$cache/run/g1.console" || true)"
  eventually "both containers run again" on 1 'pgrep -x sleep && pgrep -x redis-server'
}

purge_keeps_the_data_and_its_commands_leave_nothing() {
  say "purging the package"
  both purge_in
}

purge_in() {
  local data='docker ps --all --quiet; docker volume ls --quiet; ls -d /etc/godwit/*.key /var/lib/godwit/ledger' had
  had=$(on "$1" "$data")
  on "$1" 'DEBIAN_FRONTEND=noninteractive apt-get purge -y -q godwit' >"$logs/g$1.purge" 2>&1
  expect "the data of g$1 after the purge" "$had" "$(on "$1" "$data")"
  on "$1" "$(tr -d '\r' <"$logs/g$1.purge" | sed -n '/To delete them for good/,$ s/^    //p')" >>"$logs/g$1.deleted" 2>&1
  on "$1" "$TRACES" | diff "$logs/g$1.before" - || die "the purge and its commands left this in g$1"
}
