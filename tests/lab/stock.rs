//! Conditions of stock hosts that the plain lab lacks. `tests/vm.sh` covers those that need a real systemd or another
//! kernel.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};

/// A small `/run`, no `raw` table, an OOM score for the engine as its unit sets one, and CRIU outside the `PATH`.
const ODD_HOST: &str = r#"
mount -o remount,size=100m /run
printf '#!/bin/sh\ncase " $* " in *" raw "*) echo "Table does not exist" >&2; exit 3 ;; esac\nexec /usr/sbin/iptables "$@"\n' \
  >/usr/local/sbin/iptables
chmod 755 /usr/local/sbin/iptables
echo 500 >/proc/$(pgrep -x containerd)/oom_score_adj
mkdir /srv/own
cp "$(command -v criu)" /srv/own/checkpointer
mv /usr/sbin/criu /srv/own/itself
if [ -e /usr/local/sbin/criu ]; then sed -i s,/usr/sbin/criu,/srv/own/itself, /srv/own/checkpointer; rm /usr/local/sbin/criu; fi
"#;

/// A Docker that leaves forwarding alone and has its default for ip6tables, and a containerd of the machine's whose
/// root is not the default one.
const OTHER_DOCKER: &str = r#"
setsid containerd --root /var/lib/docker/elsewhere </dev/null >/var/log/containerd.log 2>&1 &
echo 1 >/proc/sys/net/ipv4/ip_forward
echo 0 >/proc/sys/net/ipv6/conf/all/forwarding
jq '. + {"ip-forward": false, "ip6tables": true, "containerd": "/run/containerd/containerd.sock"}' /etc/docker/daemon.json >/tmp/daemon.json
mv /tmp/daemon.json /etc/docker/daemon.json
kill $(pgrep -x dockerd)
while pgrep -x dockerd >/dev/null; do sleep 0.1; done
"#;

/// An image as `docker pull --platform` leaves it: an index whose only manifest is for another processor.
const FOREIGN_IMAGE: &str = r#"
mkdir -p /tmp/foreign/blobs/sha256 /tmp/empty; cd /tmp/foreign
blob() {
  cat >new; sum=$(sha256sum new | cut -d' ' -f1); size=$(stat -c %s new); mv new blobs/sha256/$sum
  echo '{"mediaType": "application/vnd.oci.image.'$1'", "digest": "sha256:'$sum'", "size": '$size'}'
}
platform='{"os": "linux", "architecture": "s390x"}'
layer=$(tar -c -C /tmp/empty . | blob layer.v1.tar)
config=$(jq -n "$platform + {rootfs: {type: \"layers\", diff_ids: [$layer.digest]}}" | blob config.v1+json)
manifest=$(jq -n "{schemaVersion: 2, config: $config, layers: [$layer]}" | blob manifest.v1+json)
index=$(jq -n "{schemaVersion: 2, manifests: [$manifest + {platform: $platform}]}" | blob index.v1+json)
jq -n "{schemaVersion: 2, manifests: [$index + {annotations: {\"io.containerd.image.name\": \"docker.io/library/foreign:1\"}}]}" >index.json
echo '{"imageLayoutVersion": "1.0.0"}' >oci-layout
tar -c blobs index.json oci-layout | docker load
docker image inspect foreign:1
"#;

fn found(lab: &Lab, settings: &Settings) -> Result<Mesh> {
    Mesh::found((1..=2).map(|number| Node::in_lab(&lab.site(number))).collect(), settings)
}

/// What `godwit doctor` says in the check of this name.
pub fn doctor(node: &Node, name: &str) -> Result<serde_json::Value> {
    let checks: Vec<serde_json::Value> = serde_json::from_str(&node.site().shell("godwit doctor --json || true")?)?;
    checks.into_iter().find(|check| check["name"] == name).with_context(|| format!("no check {name}"))
}

#[test]
fn a_container_moves_on_hosts_with_a_small_run_no_raw_table_and_their_own_criu() -> Result<()> {
    let lab = Lab::up(2, &[])?;
    (1..=2).try_for_each(|number| lab.site(number).shell(ODD_HOST).map(drop))?;
    let mesh = found(&lab, &Settings::usual().with("criu", "/srv/own/checkpointer").with("deadline_scale", 2))?;
    let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(2), &Load::new("guest", 16))?;
    let (probe, before) = (workload.probe()?, workload.remember()?);
    for (from, to) in [("s1", "s2"), ("s2", "s1")] {
        mesh.moves("guest", from, to)?;
        mesh.one_copy("guest")?;
        workload.check(&before)?;
        let site = mesh.named(to)?.site();
        let score = site.shell("cat /proc/$(pgrep -x workload)/oom_score_adj")?;
        ensure!(score.trim() == "0", "it has the engine's OOM score, {score}");
        let names = site.shell("ps -eo comm=")?;
        ensure!(names.contains("godwit-anchor") && !names.lines().any(|name| name == "exe"), "{names}");
    }
    probe.finish()?.is_whole()
}

#[test]
fn containers_stay_reachable_when_docker_is_upgraded_to_28_or_newer() -> Result<()> {
    let lab = Lab::up(2, &[])?;
    let mesh = found(&lab, &Settings::usual())?;
    let host = mesh.node(2);
    let (_, workload) = mesh.deploy(host, mesh.node(1), &Load::new("old", 8))?;
    lab.adjust(2, &["--newest-docker", "2"])?;
    host.power_cycle().map_err(|why| mesh.explained(why))?;
    mesh.until("it is reached through the other site", LONG, |_| workload.count()).map(drop)
}

#[test]
fn a_container_arrives_at_a_docker_without_forwarding_with_another_containerd_root_and_a_foreign_image() -> Result<()> {
    let lab = Lab::up(2, &["--newest-docker", "2"])?;
    let target = lab.site(2);
    target.shell(OTHER_DOCKER)?;
    lab.power_on(&target)?;
    target.shell(FOREIGN_IMAGE)?;
    let mesh = found(&lab, &Settings::usual())?;
    let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(1), &Load::new("guest", 8))?;
    let before = workload.remember()?;
    mesh.moves("guest", "s1", "s2")?;
    workload.check(&before)?;
    target.shell("nsenter --target $(pgrep -x workload) --net ip -6 address show eth0 scope global | grep inet6")?;
    let store = doctor(mesh.node(2), "engine: image store")?;
    ensure!(store["found"] == "/var/lib/docker/elsewhere", "{store}");
    Ok(())
}
