# shellcheck shell=bash
# The backbone: a network namespace with a bridge. Each site has a veth to it; clients live on the bridge's own address.

BACKBONE_IP=10.99.0.254

site_ip() { cat "$RUN/sites/$1/address" 2>/dev/null || echo "10.99.0.${1#s}"; }

# As a new DHCP lease would: the old address goes, and with it the routes that needed it.
address_command() {
  [ $# -eq 2 ] || die "address: SITE and ADDRESS"
  check_root
  check_site "$1"
  [[ $2 =~ ^10\.99\.0\.([1-9][0-9]{0,2})$ ]] && [ "${BASH_REMATCH[1]}" -le 253 ] || die "address '$2': from 10.99.0.1 to 10.99.0.253"
  take_lock
  local site pid old prefix
  for site in $(sites); do
    [ "$site" = "$1" ] || [ "$(site_ip "$site")" != "$2" ] || die "address: $site has $2"
  done
  old=$(site_ip "$1")
  echo "$2" >"$RUN/sites/$1/address"
  pid=$(site_pid "$1") && [ "$old" != "$2" ] || return 0
  prefix=$(nsenter --target "$pid" --net -- ip -o -4 addr show dev eth0 to "$old" | sed 's|.*/\([0-9]*\) .*|\1|')
  {
    echo "addr del $old/$prefix dev eth0"
    echo "addr add $2/$prefix dev eth0"
    [ "$prefix" != 32 ] || printf '%s\n' "route replace $BACKBONE_IP dev eth0" "route replace default via $BACKBONE_IP"
  } | nsenter --target "$pid" --net -- ip -batch -
  access_unplug "$1"
  access_plug "$1" "$pid"
}

backbone_make() {
  [ ! -e "/run/netns/$NETNS" ] || return 0
  # iproute2 makes (and mounts) its directory on first use and leaves it there: remember to clear it away.
  [ -d /run/netns ] || : >"$LAB_DIR/.made-run-netns"
  ip netns add "$NETNS"
  # No multicast snooping: mDNS reaches every site without a querier.
  # A bridge without an address of its own takes one of its ports, and changes it when that site loses its power.
  ip -n "$NETNS" link set lo up
  ip -n "$NETNS" link add mesh address 02:67:00:00:00:fe type bridge stp_state 0 forward_delay 0 mcast_snooping 0
  ip -n "$NETNS" addr add "$BACKBONE_IP/24" dev mesh
  ip -n "$NETNS" link set mesh up
  nsenter --net="/run/netns/$NETNS" sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.mesh.rp_filter=0 \
    net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.mesh.send_redirects=0
  nsenter --net="/run/netns/$NETNS" nft -f - <<'NFT'
table bridge cuts {
  set pairs { type ifname . ifname; }
  set apart { type ifname; }
  set off_backbone { type ifname; }
  chain between { type filter hook forward priority 0; iifname . oifname @pairs drop; iifname @apart drop; oifname @apart drop; }
  chain in { type filter hook input priority 0; iifname @apart drop; iifname @off_backbone drop; }
  chain out { type filter hook output priority 0; oifname @apart drop; oifname @off_backbone drop; }
}
NFT
}

backbone_remove() {
  [ ! -e "/run/netns/$NETNS" ] || ip netns del "$NETNS"
  if [ -e "$LAB_DIR/.made-run-netns" ] && [ -z "$(ls -A /run/netns)" ]; then
    ! mountpoint -q /run/netns || umount /run/netns
    rmdir /run/netns
    rm "$LAB_DIR/.made-run-netns"
  fi
}

# site_plug SITE PID: a cable from the site to the bridge.
site_plug() {
  local site=$1 pid=$2 number=${1#s} mac
  mac=$(printf '02:67:00:00:00:%02x' "$number")
  if [ -z "$DELAY" ]; then
    ip -n "$NETNS" link add "$site" type veth peer name eth0 address "$mac" netns "$pid"
  else
    long_cable "$site" "$pid" "$mac"
  fi
  ip -n "$NETNS" link set "$site" master mesh up
  local prefix=24 router=
  if [ "$ROUTED" = yes ]; then
    # The backbone itself is the router: nothing passes the bridge from site to site.
    ip -n "$NETNS" link set "$site" type bridge_slave isolated on
    prefix=32 router=$BACKBONE_IP
  fi
  nsenter --target "$pid" --net -- bash -euc '
    sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0
    ip link set lo up
    ip addr add "$1" dev eth0
    ip link set eth0 up
    [ -z "$2" ] || { ip route add "$2" dev eth0; ip route add default via "$2"; }' - "$(site_ip "$site")/$prefix" "$router"
  site_rate "$site" "$pid"
  site_loss "$site" "$pid"
  access_plug "$site" "$pid"
}

# long_cable SITE PID MAC: what is sent into it comes out DELAY later. The program that carries it ends with either end.
long_cable() {
  local link=$RUN/bin/godwit-link
  [ -x "$link" ] || die "--delay: no godwit-link beside the godwit binary (cargo build --workspace)"
  (
    detach "$RUN/sites/$1/link.log"
    in_backbone setsid "$link" "$1" "$1-far" "$DELAY"
  ) &
  disown
  wait_for 5 ip -n "$NETNS" link show "$1-far" >/dev/null 2>&1 || die "site $1: no cable: $(tail -n 1 "$RUN/sites/$1/link.log")"
  ip -n "$NETNS" link set "$1-far" netns "$2" name eth0 address "$3"
}

site_unplug() {
  ip -n "$NETNS" link del "$1" 2>/dev/null || true
  access_unplug "$1"
}

# site_rate SITE PID: a token bucket on both ends of the cable. The burst is 4 ms of the rate, but holds a 64 KB segment; the
# queue holds 50 ms.
site_rate() {
  local shaped
  if [ -z "$RATE" ]; then
    tc -n "$NETNS" qdisc del dev "$1" root 2>/dev/null || true
    nsenter --target "$2" --net -- tc qdisc del dev eth0 root 2>/dev/null || true
    return 0
  fi
  shaped=(tbf rate "$RATE" burst "$(burst_of "$RATE")" latency 50ms)
  tc -n "$NETNS" qdisc replace dev "$1" root "${shaped[@]}"
  nsenter --target "$2" --net -- tc qdisc replace dev eth0 root "${shaped[@]}"
}

# site_loss SITE PID: a lossy link carries single packets, since a drop would otherwise take a whole batch of them.
site_loss() {
  local segments=65535
  [ "$LOSS" = 0 ] || segments=1
  [ "$LOSS" != 0 ] || in_backbone nft list table bridge "loss-$1" >/dev/null 2>&1 || return 0
  nsenter --target "$2" --net -- ip link set eth0 gso_max_segs "$segments"
  port_loss "loss-$1" "$1" "$LOSS"
}

# port_loss TABLE PORTS PERCENT: drops IP packets at random in each direction of a bridge's ports. The bridge drops them, because a
# drop in the sender's own namespace would be reported to its socket. This needs no netem.
port_loss() {
  local drop
  drop="meta protocol ip numgen random mod 10000 < $(awk -v percent="$3" 'BEGIN { printf "%.0f", percent * 100 }') drop"
  [ "$3" != 100 ] || drop="meta protocol ip drop"
  in_backbone nft -f - <<NFT
table bridge $1
delete table bridge $1
table bridge $1 {
  chain uplink { type filter hook prerouting priority 0; iifname "$2" $drop; }
  chain downlink { type filter hook postrouting priority 0; oifname "$2" $drop; }
}
NFT
}

# burst_of RATE: in bytes.
burst_of() {
  awk -v rate="$1" 'BEGIN {
    unit = rate ~ /gbit/ ? 1e9 : rate ~ /mbit/ ? 1e6 : rate ~ /kbit/ ? 1e3 : 1
    bytes = rate * unit / 8 * 0.004
    printf "%d", bytes < 65536 ? 65536 : bytes
  }'
}

in_backbone() { nsenter --net="/run/netns/$NETNS" -- "$@"; }

# cut_elements A [B]: the nft set and elements that a cut stands for.
cut_elements() {
  local a=$1 b=${2:-}
  [ "$a" != backbone ] || { a=$b b=backbone; }
  check_site "$a"
  case $b in
    '') echo "apart { $a }" ;;
    backbone) echo "off_backbone { $a }" ;;
    *)
      check_site "$b"
      [ "$a" != "$b" ] || die "cut: '$a' from itself?"
      echo "pairs { $a . $b, $b . $a }"
      ;;
  esac
}

cut_command() {
  [ $# -ge 1 ] && [ $# -le 2 ] || die "cut: one or two of: sites, backbone"
  check_root
  local elements
  elements=$(cut_elements "$@")
  in_backbone nft "add element bridge cuts $elements"
}

heal_command() {
  [ $# -le 2 ] || die "heal: nothing, a site, or two"
  check_root
  [ -e "/run/netns/$NETNS" ] || die "lab '$LAB_NAME' is not up"
  local elements site
  case $# in
    0) in_backbone nft 'flush set bridge cuts pairs; flush set bridge cuts apart; flush set bridge cuts off_backbone' ;;
    2)
      elements=$(cut_elements "$@")
      in_backbone nft "add element bridge cuts $elements; delete element bridge cuts $elements"
      ;;
    1)
      check_site "$1"
      for site in '' backbone $(sites); do
        [ "$site" != "$1" ] || continue
        elements=$(cut_elements "$1" "$site")
        in_backbone nft "add element bridge cuts $elements; delete element bridge cuts $elements"
      done
      ;;
  esac
}

# The cuts in force, for people: "s1|s2", "s3|all", "s1|backbone".
cuts() {
  local set
  for set in pairs apart off_backbone; do
    in_backbone nft list set bridge cuts "$set" 2>/dev/null | tr -d '\n\t"' | sed -n 's/.*elements = {\(.*\)}.*}.*/\1/p' | tr ',' '\n' |
      awk -v set="$set" 'NF { if (set == "pairs") { if ($1 < $3) print $1 "|" $3 } else print $1 "|" (set == "apart" ? "all" : "backbone") }'
  done | sort -u | tr '\n' ' '
}
