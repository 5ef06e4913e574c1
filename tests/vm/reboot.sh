# shellcheck shell=bash disable=SC2154 # tests/vm.sh sets cache and logs
# The scenario `reboot`: systemd shuts down one guest, and then both, without any command of Godwit.

LAN_ADDRESS=192.0.2.150

# The longest deadline of a shutdown's drain. `deadline_scale` does not stretch it.
DRAIN_SECONDS=150

shutdowns_drain() {
  both load_redis_image
  join_mesh
  say "deploying redis with the address $LAN_ADDRESS"
  on 1 "godwit deploy --name redis --memory 128m --cpus 0.2 --lan-address $LAN_ADDRESS redis -- \
    /usr/bin/redis-server --protected-mode no --save '' >/dev/null"
  # An emulated guest creates its first container slowly, so g2 gets its own before a move has a deadline.
  on 2 'godwit deploy --name deaf --memory 32m --cpus 0.05 redis -- /usr/bin/sleep infinity >/dev/null'
  fill_redis "$LAN_ADDRESS"
  redis_outlives_a_reboot_and_returns
  all_sites_shut_down_at_once
}

# Only `up` and `join` write the settings by which a shutdown drains and containers return.
join_mesh() {
  say "founding a mesh"
  local settings="--set deadline_scale=$DEADLINE_SCALE --set cpu_threshold=1000 --set routed_networks=192.0.2.0/24"
  settings+=" --set lan_addresses=$LAN_ADDRESS/32 --set shutdown_drain_s=$DRAIN_SECONDS"
  {
    on 1 "godwit up $settings" && on 1 'godwit invite' | on 2 "godwit join $settings -"
  } >"$logs/setup" 2>&1 || die "founding the mesh: $(tail -n 5 "$logs/setup")"
}

redis_outlives_a_reboot_and_returns() {
  eventually "g2 can take redis" hears_other 1
  say "rebooting g1"
  on 1 'systemctl reboot' || true
  eventually "g1 is down" grep -aq 'reboot: Restarting' "$cache/run/g1.console"
  on 2 'pgrep -x redis-server >/dev/null' || die "the shutdown of g1 has not moved redis to g2"
  redis_is_intact
  say "redis runs at g2 with its keys and connections"
  eventually "redis has returned" on 1 'pgrep -x redis-server'
  eventually "g2 has released it" on 2 '! pgrep -x redis-server'
  redis_is_intact
  say "redis has returned to g1 with its keys and connections"
}

all_sites_shut_down_at_once() {
  disconnect_clients
  say "powering both guests off at once"
  local began=$SECONDS
  both power_off
  say "both are off after $((SECONDS - began)) s"
  ((SECONDS - began <= DRAIN_SECONDS)) || die "the shutdown has outlasted its deadline of $DRAIN_SECONDS s"
  both boot
  both await_boot
  eventually "redis answers at its address" on_bridge timeout 10 bash -c "</dev/tcp/$LAN_ADDRESS/6379"
  eventually "g1 runs redis alone" on 1 'pgrep -x redis-server && ! pgrep -x sleep'
  eventually "g2 runs the other container alone" on 2 'pgrep -x sleep && ! pgrep -x redis-server'
  local n
  for n in 1 2; do eventually "the drain of g$((3 - n)) has ended" hears_other "$n"; done
}
