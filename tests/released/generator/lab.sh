#!/usr/bin/env bash
# Runs the released program at four sites of a lab, and writes their files into the directory $1.
set -euo pipefail
out=$1
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=deploy/lib/image.sh
. "$here/../../../deploy/lib/image.sh"
export GODWIT_LAB_NAME=released XDG_CONFIG_HOME=$out/laptop
client=$(dirname "$GODWIT_BIN")/godwit-client

lab() { "$here/../../../deploy/lab/lab" "$@"; }
at() { lab exec "$1" godwit --json "${@:2}"; }
field() { python3 -c "import json, sys; it = json.load(sys.stdin); print($1)"; }
line() { at s1 ps | field "[one for one in it if one['name'] == '$1'][0]$2"; }
is() { [[ $("${@:2}") == "$1" ]]; }
await() {
  for _ in $(seq 200); do
    if "$@" >/dev/null 2>&1; then return; fi
    sleep 1
  done
  "$@"
}
# shellcheck disable=SC2016
start() { lab exec "$1" sh -c 'echo $$ >/run/godwit.pid; exec godwit run' >>"$WORK/$1.log" 2>&1 & }
deploy() { at "$1" deploy --name "$2" --cpus 0.05 --memory 16m --stop-signal SIGKILL "${@:3}" keeper:1 "$2-label"; }
notes() { lab exec s1 godwit logs --tail 1 "$1" | grep label; }

rm -rf "$out" "$WORK/keeper"
mkdir -p "$out/vehicle" "$WORK/output" "$WORK"/keeper/root/{data,dev,etc,proc,run,sys,tmp}
gcc -Os -static -nostdlib -fno-stack-protector -fno-builtin -s -Wl,-z,noexecstack -o "$WORK/keeper/root/keeper" "$here/keeper.c"
image_pack "$WORK/keeper" "$WORK/keeper.tar" keeper:1 keeper.c '{"Entrypoint":["/keeper"]}'

trap 'lab down' EXIT
lab up 4 --no-engine --cpus 2 --memory 4g
for n in 1 2 3 4; do
  words=(up --mesh harbour)
  ((n == 1)) || words=(join "$(at s1 invite | field "it['token']")")
  at "s$n" "${words[@]}" --no-start --name "s$n" --address "10.99.0.$n" --network lab --set engine=runc \
    --set cpu_threshold=1000 --set memory_threshold=1000 --set gossip_ms=1000 --set mobility=off
  start "s$n"
  await at "s$n" status
  lab exec "s$n" sh -c 'cat >/tmp/keeper.tar' <"$WORK/keeper.tar"
  await at "s$n" load /tmp/keeper.tar
done
validators() { at s1 sites | field "sum(one['role'] == 'validator' for one in it)"; }
await is 4 validators

# Users, tenants, tokens, invitations and a login, all at s1.
at s1 tenant add acme --cpus 4 --memory 8g --containers 20
echo 'correct horse battery' | at s1 user add ana --role admin --password
at s1 user add ci --role deployer --tenant acme
at s1 token create nightly --user ci >"$WORK/token.json"
at s1 user invite --role viewer --tenant acme >"$WORK/link.json"
at s1 invite --revoke "$(at s1 invite --role observer | field "it['invitation']")"
at s1 invite --no-commands
echo 'correct horse battery' | lab backbone "$GODWIT_BIN" login https://10.99.0.1:4180 --user ana \
  --fingerprint "$(field "it['fingerprint']" <"$WORK/link.json")"
at s1 profile add camera --cpus 0.5 --memory 64m

# `saved` leaves a named volume, a backup in a file, and one in a store.
deploy s1 saved -v notes:/data
await notes saved
notes saved >"$WORK/saved"
lab exec s1 env GODWIT_PASSPHRASE=released godwit checkpoint saved /tmp/saved.backup
lab exec s1 cat /tmp/saved.backup >"$out/saved.backup"
lab exec s1 sh -c 'echo released >/tmp/password'
at s1 backup store add vault /var/lib/vault --password-file /tmp/password
at s1 backup create saved --store vault --memory
at s1 rm --force saved

# A restore sets the files of `restored` aside at s1, and a takeover those of `ousted` at s3.
deploy s1 restored -v /data
await notes restored
notes restored >"$WORK/restored"
at s1 backup create restored --store vault
at s1 backup restore restored --replace
at s1 rm --force restored
deploy s3 ousted --sites s1,s3 -v /data --on-site-loss restart --checkpoint-every 1s
await notes ousted
notes ousted >"$WORK/ousted"
await is True line ousted "['protection']['protected']"
lab kill s3
await is s1 line ousted "['owner_name']"
await is running line ousted "['state']"
lab start s3
start s3
await lab exec s3 sh -c 'ls /var/lib/godwit/engine/evicted/*'
await at s1 rm --force ousted

# `taken` is taken over from s4, which then returns.
deploy s4 taken --sites s1,s3,s4 -v /data --restart always --on-site-loss restart --checkpoint-every 1s
await notes taken
sleep 3
await is True line taken "['protection']['protected']"
lab kill s4
await is True line taken "['takeover'] is not None"
await is running line taken "['state']"
lab start s4
start s4
await notes taken
notes taken >"$WORK/taken"

# s4 owns `kept`, which has a standby, and `away`, whose home is s1.
await deploy s4 kept --sites s1,s3,s4 -v /data --on-site-loss resume --checkpoint-every 2s
deploy s1 away -v /data --stateless
await at s1 migrate away --prefer s4 --wait
await is s4 line away "['owner_name']"
await notes kept
notes kept >"$WORK/kept"
sleep 3
await is True line kept "['protection']['protected']"

# A group shares a volume and a network at s2.
deploy s2 left --group pair --network shared -v shared:/data --restart always
deploy s2 right --group pair --network container:left -v shared:/data --restart always
# `revised` has two revisions, and constraints.
deploy s1 revised -v /data --restart always --sites s1,s2
at s1 update revised -- second-label
# `ported` has left s1, which keeps its port for it.
deploy s1 ported -p 8080:80 --stateless
await at s1 migrate ported --prefer s2 --wait
await is s2 line ported "['owner_name']"
# `web` is a fleet with two revisions, `job` has run once, and `sleeper` sleeps.
deploy s1 web --replicas 2 --sites s1,s3 --restart always -v /data
lab exec s1 test -d /var/lib/godwit/fleets
at s1 update web -- newer-label
deploy s3 job --schedule '0 0 29 2 * Europe/Berlin' -v /data
at s3 start job
deploy s3 sleeper --sleep-after 1h --network back -v /data
# s2 changes these two while it is alone.
deploy s2 changed -v /data --restart always
deploy s2 removed
# The update of `trial` is on trial when its site ends.
deploy s3 trial -v /data --restart always
for name in left right revised trial job sleeper changed; do
  await notes "$name"
  notes "$name" >"$WORK/$name"
done
at s3 sleep sleeper
at s3 update trial --health-cmd false --health-start-period 20m -- untried-label &
untried() { notes trial | grep untried; }
await untried

lab exec s1 cat /etc/godwit/genesis.toml >"$out/vehicle/genesis.toml"
at s1 client enroll "$("$client" init --key "$out/vehicle/client.key")" --name car-7 --container taken
lab backbone timeout 60 "$client" run --key "$out/vehicle/client.key" --genesis "$out/vehicle/genesis.toml" \
  --forward 8080:taken:80 --socket "$WORK/client.sock" 2>"$WORK/client.log" &
bound() { "$client" status --json --socket "$WORK/client.sock" | tee "$WORK/client.json" | grep taken; }
await bound

at s1 client token create --uses 5 --label kind=van >"$WORK/client-token.json"
lab exec s1 godwit user log --export >"$out/actions.log"

# The validators grant leases that are longer than the parameter's last value.
at s1 mesh set lease_ms=20000
await is 20000 lab exec s2 cat /var/lib/godwit/longest-lease
sleep 8

while read -ra words; do
  # `health` and `doctor` print their reports also when they fail.
  { at s1 "${words[@]}" </dev/null || true; } >"$WORK/output/${words[*]}"
done <<END
ps
sites
inspect taken
check taken
stats taken
inspect left
check left
history revised
history job --runs
fleets
backup list
backup store list
client token list
image list
aside list
df
sites --moves
doctor
volume list
user list
user log
tenant list
token list
invite --list
member pending --all
END
for n in 1 2 3 4; do lab exec "s$n" curl -fsS --unix-socket /run/godwit/api.sock http://localhost/metrics; done |
  grep '^# TYPE ' | grep -vxFf "$out/../../v1/metrics.txt" | LC_ALL=C sort -u >"$out/metrics.txt"

at s1 mesh unset lease_ms
sleep 1
python3 - "$out" <<'END'
import json, os, subprocess, sys
work, out = os.environ["WORK"], sys.argv[1]
read = lambda name: open(f"{work}/{name}").read().strip()
def godwit(*words):
    lab = os.path.join(out, "../../../../deploy/lab/lab")
    return json.loads(subprocess.check_output([lab, "exec", "s1", "godwit", "--json", *words]))
lists = ["user list", "tenant list", "token list", "user log", "invite --list", "member pending --all", "volume list", "client list", "profile list", "history revised"]
lists += ["backup list", "backup store list", "client token list", "hosting list"]
flags = next(line for line in open("/proc/cpuinfo") if line.startswith("flags")).strip()
json.dump({
    "lists": {command: godwit(*command.split()) for command in lists},
    "ps": {one["name"]: one for one in godwit("ps")},
    "notes": {name: read(name) for name in ("saved", "taken", "kept", "left", "right", "revised", "trial", "job", "sleeper", "changed", "restored", "ousted")},
    "aside": {site: godwit("aside", "list", "--site", site) for site in ("s1", "s3")},
    "job": godwit("history", "job", "--runs"), "client_token": json.loads(read("client-token.json")),
    "token": json.loads(read("token.json")), "link": json.loads(read("link.json")), "client": json.loads(read("client.json")),
    "machine": {"kernel": os.uname().release, "cpu": flags},
}, open(f"{out}/lab.json", "w"), sort_keys=True, indent=1)
END
# shellcheck disable=SC2016
crash() { lab exec "$1" sh -c 'kill -KILL "$(cat /run/godwit.pid)"'; }
for n in 1 3 4; do crash "s$n"; done
sleep 20
deploy s2 added -v /data --restart always
at s2 update changed -- pending-label
at s2 rm --force removed
lab exec s2 test -s /var/lib/godwit/pending.json
crash s2
for n in 1 2 3; do
  paths=(etc/godwit var/lib/godwit)
  ((n > 1)) || paths+=(var/lib/vault)
  lab exec "s$n" tar -C / -cz --one-file-system --xattrs --xattrs-include='*' --numeric-owner --sparse \
    --exclude=reserve --exclude='LOG*' --exclude='OPTIONS-*' "${paths[@]}" >"$out/s$n.tar.gz"
done
