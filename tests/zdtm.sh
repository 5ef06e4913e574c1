#!/usr/bin/env bash
# Runs ZDTM, CRIU's own test suite, in a lab. Run it as root; docs/testing/zdtm.md has the method.
#
#   tests/zdtm.sh handoffs [TEST...]   the static tests, each in a container that moves between its start and its verdict
#   tests/zdtm.sh plain [TEST...]      the suite with Godwit's CRIU, and its failures again with Debian's
#
# A TEST is a name or a pattern, such as pty00 or 'socket-tcp*'. Results and logs go to target/zdtm/LAB_NAME.
# GODWIT_BIN: the program (default target/debug/godwit). GODWIT_ZDTM_ENGINE: docker (default) or runc.
# GODWIT_ZDTM_VERIFY: the setting `verify_checkpoints`: all (default), or others, which verifies none here.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

die() {
  printf 'zdtm: %s\n' "$*" >&2
  exit 1
}

# shellcheck source=deploy/lib/debian.sh
. deploy/lib/debian.sh
# shellcheck source=deploy/lib/image.sh
. deploy/lib/image.sh
# shellcheck source=deploy/criu/lib.sh
. deploy/criu/lib.sh

if [[ ${1:-} != handoffs && ${1:-} != plain ]]; then
  sed -n '2,9s/^# \{0,1\}//p' "$0" >&2
  exit 2
fi

export GODWIT_LAB_NAME=${GODWIT_LAB_NAME:-z$$} PYTHONDONTWRITEBYTECODE=1
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
cache=$(realpath -m "${GODWIT_CACHE:-/var/cache/godwit-build}")/criu
tree=$cache/zdtm-$CRIU_VERSION
results=$target/zdtm/$GODWIT_LAB_NAME
lab=deploy/lab/lab

# The tests come from the unpatched source, so that no patch can change its own check.
build() {
  local kind
  [[ ! -e $tree/built ]] || return 0
  echo "zdtm: compiling the tests in $tree" >&2
  { [[ -e /usr/include/libaio.h ]] && pkgconf --exists libnl-route-3.0; } ||
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-remove --no-install-recommends libaio-dev libnl-route-3-dev >&2
  criu_fetch "$cache"
  mkdir -p "$tree"
  tar -C "$tree" --strip-components=1 --no-same-owner -xf "$cache/$CRIU_ARCHIVE"
  criu_make "$tree/test/zdtm" USERCFLAGS="-g0 -Wno-error"
  criu_make "$tree/test" zdtm_ct umount2
  # shellcheck disable=SC2016 # expanded by make, whose own target would compile CRIU first
  criu_make "$tree" --eval 'pycriu: ; $(MAKE) $(build)=lib lib-py' pycriu
  # Each test's command line, so that neither sites nor containers need make.
  for kind in static transition; do
    make -C "$tree/test/zdtm/$kind" --dry-run start | grep -e '^\./.* --pidfile=' >"$tree/test/zdtm/$kind/commands"
  done
  touch "$tree/built"
}

# libraries PROGRAM...
libraries() { ldd "$@" | awk '/^\t/ { for (i = 1; i <= NF; i++) if ($i ~ /^\//) print $i }' | sort -u; }

# The static tests, with this machine's shell and libraries.
make_image() {
  local root=$work/root static=$tree/test/zdtm/static tools
  mkdir -p "$root"/{bin,dev,etc,proc,run,sys,tmp,zdtm}
  chmod 1777 "$root/tmp"
  mapfile -t tools < <(type -P bash sh ln mkdir sleep timeout true)
  cp -- "${tools[@]}" tests/zdtm/container.sh "$root/bin/"
  (cd "$static" && cut -d' ' -f1 commands | xargs cp -t "$root/zdtm" commands)
  (cd "$static" && grep -lw suid -- *.desc) >"$root/zdtm/as-root"
  # glibc loads libgcc_s when a thread exits.
  { libraries "${tools[@]}" "$static"/{aio00,different_creds,netns_sub_veth}; ldconfig -p | awk '$1 == "libgcc_s.so.1" { print $NF }'; } |
    xargs cp --parents -t "$root"
  image_pack "$work" "$work/zdtm.tar" zdtm:latest tests/zdtm.sh '{"Entrypoint":["/bin/container.sh"],"Env":["PATH=/bin"]}' >/dev/null
}

start_mesh() {
  local engine=${GODWIT_ZDTM_ENGINE:-docker} site members=() options=() until
  [[ $engine == docker ]] || options=(--no-engine)
  # With limits a site measures its own load, and so bids on a busy machine too.
  "$lab" up 2 --cpus 2 --memory 8g --bin "${GODWIT_BIN:-$target/debug/godwit}" "${options[@]}"
  for site in s1 s2; do
    members+=("$("$lab" exec $site godwit init --name $site --address "10.99.0.${site#s}" --network lab 2>>"$results/init.log")")
  done
  "$lab" exec s1 godwit genesis create --name zdtm "${members[@]}" >"$work/genesis.toml" 2>>"$results/init.log"
  for site in s1 s2; do
    "$lab" exec $site sh -c 'cat >/etc/godwit/genesis.toml; echo nameserver 10.99.0.254 >/etc/resolv.conf' <"$work/genesis.toml"
    # Some cases spin on both cores, and with `dwell_ms=0` their site would shed them at once.
    setsid --fork "$lab" exec $site godwit run --set "engine=$engine" --set cpu_threshold=1000 \
      --set dwell_ms=0 --set "verify_checkpoints=${GODWIT_ZDTM_VERIFY:-all}" </dev/null >"$results/$site.log" 2>&1
  done
  until=$((SECONDS + 120))
  for site in s1 s2; do
    until "$lab" exec $site godwit status --json 2>/dev/null | jq -e '.peers == 1' >/dev/null; do
      ((SECONDS < until)) || die "the sites do not see each other; see $results/$site.log"
      sleep 0.5
    done
    "$lab" exec $site sh -c 'cat >/tmp/zdtm.tar && godwit load /tmp/zdtm.tar' <"$work/zdtm.tar" >/dev/null
  done
}

start_site() {
  "$lab" up 1 --no-engine --memory 4g
  # Each pre-depends on the one before it.
  "$lab" add python3.13-minimal
  "$lab" add python3-minimal
  "$lab" add python3-protobuf python3-yaml
  # That directory is not on overlayfs.
  tar -c -C "$tree" --exclude '*.[cdo]' test lib/pycriu | "$lab" exec s1 tar -x -C /var/lib/godwit
  libraries "$tree"/test/zdtm/static/{aio00,netns_sub_veth} | grep -e libaio -e libnl-route | xargs tar -chP --transform 's,.*/,,' |
    "$lab" exec s1 tar -x -C /usr/lib
  "$lab" exec s1 install /dev/stdin /usr/local/bin/make <tests/zdtm/make.sh
  # zdtm.py would reserve huge pages and create cgroup hierarchies, both for the whole machine.
  "$lab" exec s1 sh -euc 'cd /var/lib/godwit/test
    chmod 755 ..
    chmod 777 zdtm/static zdtm/transition # else zdtm.py does, while other tests compare the mode
    sed -i "/^def set_nr_hugepages(/a\\    return 0" zdtm.py
    grep -A1 "^def set_nr_hugepages(" zdtm.py | grep -q "return 0"
    echo "#!/bin/sh" | tee zdtm_mount_cgroups >zdtm_umount_cgroups'
}

mkdir -p "$cache" "$results"
(flock 9 && build) 9>"$cache/zdtm.lock"
work=$(mktemp -d)
trap '"$lab" down; rm -rf -- "$work"' EXIT
case $1 in
  handoffs) make_image; start_mesh ;;
  plain) start_site ;;
esac
python3 -u "tests/zdtm/$1.py" "$tree/test/zdtm" "$results" "${@:2}"
