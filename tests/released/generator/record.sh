#!/usr/bin/env bash
# Writes the site, runs the released program on a copy, and records its output. make.sh runs this in namespaces of its own.
set -euo pipefail
out=$1

# RocksDB writes the host name into its tables, and the configuration holds absolute paths.
hostname site-0
ip link set lo up
mount -t tmpfs tmpfs /srv

rm -rf "$out"/{site,fetched,files/{state-*,genesis.json}}
generator site "$out"
generator lists "$out"
rm -f "$out"/{site/data/ledger,fetched}/{LOCK,LOG*,OPTIONS-*}
cp -r "$out/site" /srv/godwit
cd /srv/godwit
chmod 600 ./*.key
godwit -c godwit.toml init --name site-0 --address 127.0.0.1 --network loopback --listen /ip4/127.0.0.1/tcp/4101 \
  --key site.key --data-dir data --genesis genesis.toml >/dev/null
cp godwit.toml "$out/site"
godwit config --example | sed -nE 's/^# ([a-z_]+ = .*)/\1/p' >"$out/settings.toml"

field() { python3 -c "import json; print(json.load(open('$out/site.json'))$1)"; }
accept=--accept-recovery=$(field "['recovery']")
godwit prove "$accept" --dir data --genesis genesis.toml --out record.proof "$(field "['proved']")"
cp record.proof "$out/site"
godwit --json audit "$accept" --genesis genesis.toml data >"$out/files/audit.json"
godwit --json verify "$accept" --genesis genesis.toml record.proof >"$out/files/verify.json"
godwit export --format csv --to 1 data >"$out/files/export.csv"

# start NAME OPTION...
start() {
  godwit -c godwit.toml run --set "api_socket=$PWD/$1.sock" --set "run_dir=/srv/$1" --set mdns=false --set gossip_ms=200 \
    --set "docker=unix://$PWD/no-engine.sock" "${@:2}" 2>"$WORK/$1.log" &
}
trap 'jobs -p | xargs -r kill' EXIT
start api
start peer --key peer.key --data-dir peer --listen /ip4/127.0.0.1/tcp/4102 --peer /ip4/127.0.0.1/tcp/4101
sleep 20

site() { godwit -c godwit.toml --api api.sock --json "$@"; }
site drain >/dev/null
godwit -c guest/godwit.toml init --name guest --role observer --address 127.0.0.1 --listen /ip4/127.0.0.1/tcp/1 |
  sed -E 's/"addresses":\[[^]]*\]/"addresses":[]/' >guest.json
site member admit guest.json | site member approve - | godwit --api peer.sock --json member approve - >proposal.json
cp proposal.json guest.json "$out/site"
site member submit proposal.json
sleep 4

# Leaves out the fields that an earlier list has for the same command, with whatever arguments.
only_new() { awk -F'\t' '{ split($1, word, " ") } !seen[word[1], $2]++ && FILENAME == "-"' "$out"/../v[1234]/output.txt -; }
while read -ra words; do
  # `health` fails without an engine, and prints its report all the same.
  { site "${words[@]}" </dev/null || [[ ${words[0]} == health ]]; } | generator fields | sed "s|^|${words[*]}\t|"
done <<END | only_new >"$out/output.txt"
audit $accept --genesis genesis.toml data
verify $accept --genesis genesis.toml record.proof
genesis show genesis.toml
export $accept --to $(field "['state']['height']") data
config
status
health
sites
ps
offers
member list
member remove site-5
log --from 1 --most 256
log --from $(field "['state']['height'] - 19") --most 20
fleets
timeline $(field "['records'][1][0]")
timeline $(field "['proved']")
explain $(field "['explained']")
availability
mesh show
client list
profile list
whoami
history counter-44
custody $accept --genesis genesis.toml counter-20 data
END
curl -fsS --unix-socket api.sock http://localhost/v1/openapi.json >"$out/openapi.json"
# A refused record, and the handoffs that the peer has replayed, fill the remaining families of metrics.
python3 -c "import json; p = json.load(open('proposal.json')); print(json.dumps({k: p[k] for k in ('proposal', 'approvals')}))" |
  curl -sS --unix-socket api.sock -H 'content-type: application/json' --data @- http://localhost/v1/members
for socket in api peer; do curl -fsS --unix-socket $socket.sock http://localhost/metrics; done | cat - "$out/metrics.txt" |
  sed -nE '/^# TYPE /p; s/^(godwit.*) [0-9]+$/\1/p' | LC_ALL=C sort -u -o "$out/metrics.txt"
# Whether the peer submits a record while it replays depends on timing.
sed -i -E '/records_refused.*(decline|abort|declare)/d' "$out/metrics.txt"
# Without privileges, or before a peer has probed the site, these two are null.
sed -i -E '/\.(reachable|route) [a-z]+$/d' "$out/output.txt"
# These depend on the machine, or on how long the site has run.
sed -i -E '/\.(round_trip_us|cgroup|method) [a-z]+$/d; /^availability.*failures\[\]/d; /^config.*warnings\[\]/d' "$out/output.txt"

cp data/{begun,drained} "$out/site/data"
# `godwit stop` needs an engine; this is the empty file that it leaves.
install -D -m 644 /dev/null "$out/site/data/stopped/02020202020202020202020202020202"
sed -i 's|^data_dir = .*|data_dir = "/srv/lost"|' godwit.toml
mkdir /srv/lost
godwit -c godwit.toml rebuild --yes
cp /srv/lost/forgot "$out/files"
