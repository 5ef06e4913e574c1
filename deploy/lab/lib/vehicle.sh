# shellcheck shell=bash
# Vehicles and the sites' access networks.
#
# The access network of site sN is the bridge cellN in the backbone's namespace, with the addresses 10.98.N.0/24. The site has
# a link of its own to it, which `up --rate`, `up --delay` and cuts do not affect. The backbone routes from there to the
# other sites. A lab gets its access networks with its first vehicle.
#
# A vehicle is a network namespace with two veths, radio0 and radio1, that take turns. A handover connects the idle one to the
# new cell beforehand, so that the gap is only the time between removing one address and adding the next.

VEHICLES=$RUN/vehicles
ACCESS_RANGE=10.98.0.0/16

# Handover execution times in ms: the midpoints of 20 equally likely intervals of 32,732 handovers in LTE and 5G networks. The
# measurements are those of figure 9 in https://github.com/SIGCOMM22-5GMobility/artifact.
GAP_QUANTILES_MS=(13 15 16 16 17 18 19 21 23 27 30 34 36 38 40 43 45 49 55 70)

vehicle_command() {
  [ $# -ge 2 ] || die "vehicle: add, exec, handover, detach, radio or remove, and a vehicle's name (lab help describes them)"
  check_root
  [ -e "/run/netns/$NETNS" ] || die "lab '$LAB_NAME' is not up"
  local action=$1 vehicle=$2
  shift 2
  [[ $vehicle =~ ^[a-z][a-z0-9]{0,8}$ ]] || die "vehicle '$vehicle': a letter and up to 8 letters or digits, lower case"
  case $action in
    add) mkdir -p "$VEHICLES" ;;
    exec | handover | detach | radio | remove)
      [ -f "$VEHICLES/$vehicle" ] || die "no vehicle '$vehicle' in lab '$LAB_NAME' (lab vehicle add $vehicle s1)"
      ;;
    *) die "vehicle: unknown action '$action' (lab help lists them)" ;;
  esac
  if [ "$action" != exec ]; then
    # Not the lock of all labs: a handover must not wait for another lab to come up.
    exec 8<"$VEHICLES"
    flock -w 300 8 || die "another vehicle command has run for five minutes"
  fi
  "vehicle_$action" "$vehicle" "$@"
}

vehicles() {
  [ ! -d "$VEHICLES" ] || ls "$VEHICLES"
}

# A vehicle's file holds its cell, its address and the number of the radio in use. Without coverage the first two are `-`.
vehicle_save() { echo "$2 $3 $4" >"$VEHICLES/$1"; }

# access_plug SITE PID: connects a site to its access network, if the lab has vehicles.
access_plug() {
  [ -d "$VEHICLES" ] || return 0
  local number=${1#s}
  access_make "$1"
  ! ip -n "$NETNS" link show "access$number" >/dev/null 2>&1 || return 0
  # Without segmentation offload, so that loss drops single packets.
  ip -n "$NETNS" link add "access$number" type veth \
    peer name access address "$(printf '02:67:00:00:01:%02x' "$number")" gso_max_segs 1 netns "$2"
  ip -n "$NETNS" link set "access$number" master "cell$number" up
  # The link has no address, so the site has the same single address for sites and for vehicles.
  nsenter --target "$2" --net -- ip -batch - <<BATCH
link set access addrgenmode none
link set access up
route replace 10.98.$number.0/24 dev access src $(site_ip "$1")
route replace $ACCESS_RANGE via $BACKBONE_IP
BATCH
}

access_unplug() { [ ! -d "$VEHICLES" ] || ip -n "$NETNS" link del "access${1#s}" 2>/dev/null || true; }

access_make() {
  local number=${1#s}
  ! ip -n "$NETNS" link show "cell$number" >/dev/null 2>&1 || return 0
  ip -n "$NETNS" -batch - <<BATCH
link add cell$number address $(printf '02:67:00:00:02:%02x' "$number") type bridge stp_state 0 forward_delay 0 mcast_snooping 0
addr add 10.98.$number.254/24 dev cell$number
link set cell$number up
BATCH
  in_backbone sysctl -qw "net.ipv4.conf.cell$number.rp_filter=0"
}

# next_address SITE: the next address of the site's access network that no vehicle has.
next_address() {
  local counter=$RUN/sites/$1/leased host=0 try
  [ ! -f "$counter" ] || read -r host <"$counter"
  for ((try = 0; try < 250; try++)); do
    host=$((host % 250 + 1))
    if ! grep -rqF " 10.98.${1#s}.$host " "$VEHICLES"; then
      echo "$host" >"$counter"
      echo "10.98.${1#s}.$host"
      return
    fi
  done
  die "the access network of $1 has no free address: remove a vehicle"
}

vehicle_add() {
  [ $# -eq 2 ] || die "vehicle add: NAME and SITE"
  check_site "$2"
  [ ! -f "$VEHICLES/$1" ] || die "vehicle '$1' exists (lab vehicle remove $1)"
  local site pid radio
  for site in $(sites); do
    access_make "$site"
    if pid=$(site_pid "$site"); then access_plug "$site" "$pid"; fi
  done
  vehicle_save "$1" - - 1
  ip netns add "$NETNS-$1"
  ip netns exec "$NETNS-$1" sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=0
  ip -n "$NETNS-$1" link set lo up
  for radio in 0 1; do
    ip -n "$NETNS" link add "v-$1-$radio" up type veth peer name "radio$radio" gso_max_segs 1 netns "$NETNS-$1"
    ip -n "$NETNS-$1" link set "radio$radio" addrgenmode none
    ip -n "$NETNS-$1" link set "radio$radio" up
  done
  vehicle_handover "$1" "$2"
}

vehicle_remove() {
  [ $# -eq 1 ] || die "vehicle remove: one NAME"
  if [ -e "/run/netns/$NETNS-$1" ]; then
    ip netns pids "$NETNS-$1" | xargs -r kill -KILL 2>/dev/null || true
    ip netns del "$NETNS-$1"
  fi
  # The kernel removes a namespace's devices only later, and the name may be used again at once.
  ip -n "$NETNS" link del "v-$1-0" 2>/dev/null || true
  ip -n "$NETNS" link del "v-$1-1" 2>/dev/null || true
  in_backbone nft delete table bridge "radio-$1" 2>/dev/null || true
  rm -f "$VEHICLES/$1"
}

# A vehicle has the machine's files, and the programs that were beside the godwit binary.
vehicle_exec() {
  [ $# -ge 2 ] || die "vehicle exec: NAME and a command"
  PATH=$RUN/bin:$PATH exec ip netns exec "$NETNS-$1" "${@:2}"
}

vehicle_detach() {
  [ $# -eq 1 ] || die "vehicle detach: one NAME"
  local radio
  read -r _ _ radio <"$VEHICLES/$1"
  ip -n "$NETNS-$1" addr flush dev "radio$radio"
  ip -n "$NETNS" link set "v-$1-$radio" nomaster
  vehicle_save "$1" - - "$radio"
}

vehicle_radio() {
  local vehicle=$1 loss=0 rate='' radio
  shift
  while [ $# -gt 0 ]; do
    [ $# -ge 2 ] || die "vehicle radio: $1 needs a value"
    case $1 in
      --loss) loss=$2 ;;
      --rate) check_rate "$2"; rate=$2 ;;
      *) die "vehicle radio: unknown option '$1'" ;;
    esac
    shift 2
  done
  radio_loss "$vehicle" "$loss"
  for radio in 0 1; do
    radio_rate "$NETNS" "v-$vehicle-$radio" "$rate"
    radio_rate "$NETNS-$vehicle" "radio$radio" "$rate"
  done
}

# radio_loss VEHICLE PERCENT
radio_loss() {
  check_loss "$2"
  port_loss "radio-$1" "v-$1-*" "$2"
}

# radio_rate NAMESPACE DEVICE RATE
radio_rate() {
  if [ -z "$3" ]; then
    tc -n "$1" qdisc del dev "$2" root 2>/dev/null || true
  else
    tc -n "$1" qdisc replace dev "$2" root tbf rate "$3" burst "$(burst_of "$3")" latency 50ms
  fi
}

# draw_gap FILE: a random row's ho_exec_s, in ms. The file is CSV with a header, and may be compressed with gzip.
draw_gap() {
  [ -f "$1" ] || die "gaps '$1': no such file"
  zcat -f -- "$1" | awk -F , -v seed=$((RANDOM * 32768 + RANDOM)) '
    BEGIN { srand(seed) }
    { sub(/\r$/, "") }
    NR == 1 { for (i = 1; i <= NF; i++) if ($i ~ /ho_exec_s"?$/) column = i; next }
    column && $column + 0 > 0 && rand() * ++rows < 1 { drawn = $column }
    END { if (!rows) exit 1; printf "%.0f\n", drawn * 1000 }' ||
    die "gaps '$1': needs a column ho_exec_s with times in seconds"
}

vehicle_handover() {
  [ $# -ge 2 ] || die "vehicle handover: NAME and SITE"
  check_site "$2"
  local vehicle=$1 site=$2 gap=${GAP_QUANTILES_MS[RANDOM % ${#GAP_QUANTILES_MS[@]}]} overlap=''
  case $#:${3:-} in
    2:) [ -z "${GODWIT_LAB_GAPS:-}" ] || gap=$(draw_gap "$GODWIT_LAB_GAPS") ;;
    4:--gap) gap=$4 ;;
    4:--gaps) gap=$(draw_gap "$4") ;;
    4:--overlap) gap=0 overlap=$4 ;;
    *) die "vehicle handover: NAME, SITE and at most one of --gap MS, --gaps FILE and --overlap MS" ;;
  esac
  [[ $gap =~ ^(0|[1-9][0-9]{0,4})$ && $overlap =~ ^(0|[1-9][0-9]{0,4})?$ ]] ||
    die "vehicle handover: '${4:-$gap}': a number of milliseconds below 100000"

  local old_address old_radio address radio make break detached_us
  read -r _ old_address old_radio <"$VEHICLES/$vehicle"
  address=$(next_address "$site")
  radio=$((1 - old_radio))
  ip -n "$NETNS" link set "v-$vehicle-$radio" master "cell${site#s}"
  make="addr add $address/24 dev radio$radio
route replace default via 10.98.${site#s}.254 dev radio$radio
route replace $(site_ip "$site") dev radio$radio"
  break="addr del $old_address/24 dev radio$old_radio"

  radio_start "$vehicle"
  if [ "$old_address" = - ] || [ -n "$overlap" ]; then
    radio_apply "$make"
    detached_us=$APPLIED_US
  else
    radio_apply "$break"
    detached_us=$APPLIED_US
    radio_sleep_until $((detached_us + gap * 1000))
    radio_apply "$make"
  fi
  # Printed at once, so that the caller can tell the vehicle's client, as a modem would.
  printf '{"site":"%s","address":"%s","gap_ms":%d.%d,"attached_us":%d}\n' "$site" "$address" \
    $(((APPLIED_US - detached_us) / 1000)) $(((APPLIED_US - detached_us) % 1000 / 100)) "$APPLIED_US"
  vehicle_save "$vehicle" "$site" "$address" "$radio"
  if [ "$old_address" != - ] && [ -n "$overlap" ]; then
    radio_sleep_until $((APPLIED_US + overlap * 1000))
    radio_apply "$break"
  fi
  ip -n "$NETNS" link set "v-$vehicle-$old_radio" nomaster
}

# radio_start VEHICLE: starts one `ip` for the whole handover, because starting a process takes milliseconds. Where it is
# permitted, that process and this shell get real-time priority, which keeps the gap exact on a busy machine.
radio_start() {
  chrt --fifo --pid 1 $$ 2>/dev/null || true
  coproc RADIO { exec ip -n "$NETNS-$1" -oneline -batch - 8<&-; }
  radio_apply ''
}

# radio_apply COMMANDS: runs commands of `ip` in the vehicle, and sets APPLIED_US to the time when they had taken effect.
radio_apply() {
  printf '%s\naddr show dev lo to 127.0.0.1\n' "$1" >&"${RADIO[1]}"
  read -r -t 10 -u "${RADIO[0]}" _ || die "vehicle handover: cannot change the vehicle's addresses"
  APPLIED_US=${EPOCHREALTIME/[.,]/}
}

# radio_sleep_until MICROSECONDS: waits without starting a process, by reading from the silent `ip`.
radio_sleep_until() {
  local left=$(($1 - ${EPOCHREALTIME/[.,]/})) seconds
  ((left > 0)) || return 0
  printf -v seconds '%d.%06d' $((left / 1000000)) $((left % 1000000))
  read -r -t "$seconds" -u "${RADIO[0]}" _ || true
}

vehicles_status() {
  local vehicle site address
  for vehicle in $(vehicles); do
    read -r site address _ <"$VEHICLES/$vehicle"
    if [ "$site" = - ]; then echo "vehicle $vehicle: no coverage"; else echo "vehicle $vehicle: $address in the cell of $site"; fi
  done
}
