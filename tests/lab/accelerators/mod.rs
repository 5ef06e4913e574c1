//! Containers on the lab's pretend GPUs: how they get them, share them and move.

mod examples;
mod faults;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, Site};

const HOOKS: &str = "--before-move '/service release' --after-move '/service acquire'";

/// Gives a site a pretend GPU, by the arguments of `lab gpu`.
pub fn plug(site: &Site, gpu: &str) -> Result<()> {
    run(site.lab().command().args(["gpu", &site.name]).args(gpu.split(' '))).map(drop)
}

/// A mesh with a site for each GPU and its settings. An empty text stands for no GPU. Commands go to s1.
struct Sites(Mesh);

impl Sites {
    fn up(sites: &[(&str, Settings)]) -> Result<Self> {
        let lab = Lab::up(sites.len(), &[])?;
        let with_gpu = || (1..).zip(sites).filter(|(_, (gpu, _))| !gpu.is_empty());
        with_gpu().try_for_each(|(number, (gpu, _))| plug(&lab.site(number), gpu))?;
        let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &sites[0].1)?;
        for (number, (_, settings)) in (2..).zip(&sites[1..]) {
            mesh.join(Node::in_lab(&lab.site(number)), &[], settings)?;
        }
        let this = Self(mesh);
        this.says("godwit load /opt/godwit/gpu/image.tar", "")?;
        this.shows("godwit sites | grep -c gpu=0", &with_gpu().count().to_string())?;
        Ok(this)
    }

    /// s1 with Docker and s2 with runc, whose GPUs have different device numbers.
    fn pair(gpu: &str) -> Result<Self> {
        let settings = Settings::for_tests();
        Self::up(&[(gpu, settings.clone()), (&format!("{gpu} 600 loop-control"), settings.with("engine", "runc"))])
    }

    fn says(&self, script: &str, words: &str) -> Result<String> {
        let said = self
            .0
            .node(1)
            .site()
            .shell(&format!("exec 2>&1; export GODWIT_PASSPHRASE='for checkpoint files'; {script}"))?;
        ensure!(said.contains(words), "`{script}` does not say `{words}`:\n{said}");
        Ok(said)
    }

    fn shows(&self, script: &str, words: &str) -> Result<String> {
        self.0.until(&format!("`{script}` says `{words}`"), LONG, |_| self.says(script, words))
    }

    /// Deploys the service, and returns its status.
    fn deploy(&self, name: &str, flags: &str, mode: &str) -> Result<String> {
        self.says(&format!("godwit deploy --name {name} --device nvidia.com/gpu=0 {flags} gpu-service -- {mode}"), "")?;
        self.status(name, if mode == "idle" { "gpu=none" } else { "gpu=ok" })
    }

    fn status(&self, name: &str, words: &str) -> Result<String> {
        self.shows(&format!("godwit exec {name} -- /service status"), words)
    }

    /// The container's owner, once no move is open.
    fn owner(&self, name: &str) -> Result<String> {
        self.0.until("no move is open", LONG, |mesh| {
            let container = mesh.node(1).container(name)?;
            ensure!(container.offer.is_none());
            Ok(container.owner_name)
        })
    }

    fn moves(&self, name: &str, to: &str, way: &str) -> Result<()> {
        self.shows(&format!("godwit check {name}"), &format!("it moves {way}"))?;
        self.says(&format!("godwit migrate {name} --to {to} --wait"), &format!("moves {way}")).map(drop)
    }

    /// Checks that a move fails for this reason, and leaves the service as it was.
    fn stays(&self, name: &str, reason: &str) -> Result<()> {
        let (status, owner) = (self.status(name, "gpu=ok")?, self.owner(name)?);
        self.says(&format!("! godwit migrate {name} --wait"), reason)?;
        self.status(name, &status)?;
        ensure!(self.owner(name)? == owner);
        Ok(())
    }
}

const PROJECT: &str = "
name: cam
x-sharing: &sharing
  image: gpu-service
  runtime: nvidia
  x-godwit: { gpu_share: 0.4, gpu_memory: 64m, before_move: /service release, after_move: [/service, acquire] }
services:
  plain: { image: gpu-service, command: idle, runtime: nvidia }
  left: *sharing
  right: *sharing
  greedy: { image: gpu-service, command: idle, environment: [NVIDIA_VISIBLE_DEVICES=all] }
";

#[test]
fn services_share_a_jetson_and_an_overload_moves_one_to_the_other() -> Result<()> {
    let settings = Settings::default().with("guest_devices", "nvidia.com/gpu");
    let sites = Sites::up(&["jetson", "", "", "jetson 600 loop-control"].map(|gpu| (gpu, settings.clone())))?;
    let (mesh, first) = (&sites.0, sites.0.node(1));
    first.put("/tmp/compose.yaml", PROJECT.as_bytes())?;
    sites.says("godwit apply -f /tmp/compose.yaml", "")?;
    let before =
        [("cam-left", sites.status("cam-left", "gpu=ok")?), ("cam-right", sites.status("cam-right", "gpu=ok")?)];
    sites.says("godwit exec cam-plain -- sh -c '/service acquire; /service release'", "driver=600 gpu=ok")?;
    sites.says(
        "! godwit exec cam-greedy -- sh -c 'mknod /dev/nvidia0 c 10 229 && cat /dev/nvidia0'",
        "nvidia0: Operation not permitted",
    )?;

    sites.says("! godwit deploy --gpus 1 --gpu-share 0.4 gpu-service", "others reserve a share of 0.8 and 128")?;
    sites.says("! godwit update cam-plain --gpu-share 0.3", "does not fit")?;
    sites.shows("godwit update cam-plain --gpu-share 0.1", "without a restart: device_share")?;
    sites.says("! godwit update cam-left --gpu-share 0.6", "others reserve a share of 0.5")?;
    sites.status("cam-left", &before[0].1)?;
    sites.says("! godwit deploy --site s2 --gpus 1 gpu-service", "nvidia.com/gpu: this site has 0")?;
    sites.says(
        "godwit tenant add acme; ! godwit deploy --tenant acme --memory 64m --gpus 1 --gpu-memory 1g gpu-service",
        "site's RAM",
    )?;
    sites.deploy("third", &format!("--site s4 --gpu-share 0.4 {HOOKS}"), "worker")?;
    sites.stays("third", "no room on them")?;

    first.site().shell("echo 980 >/run/gpu/load")?;
    let (name, status) = mesh.until("a service has left", LONG, |_| {
        let has_left = |name| first.container(name).is_ok_and(|found| found.owner_name != "s1");
        before.iter().find(|(name, _)| has_left(name)).context("none has")
    })?;
    // Its load goes with it, or it would return home.
    first.site().shell("echo 490 >/run/gpu/load")?;
    mesh.node(4).site().shell("echo 700 >/run/gpu/load")?;
    sites.status(name, status)?;
    sites.says(&format!("godwit exec {name} -- ls -l /dev/nvidia0"), "10, 237")?;
    sites.shows("godwit sites | grep gpu=0 | tr -s ' '", "0.8, 64 MiB")?;
    ensure!(first.offers()?.iter().flat_map(|offer| &offer.bids).all(|bid| bid.name == "s4"));
    ensure!(first.container(name)?.owner_name == "s4" && first.container("cam-plain")?.owner_name == "s1");
    Ok(())
}

#[test]
fn each_way_moves_a_container_between_docker_and_runc() -> Result<()> {
    let sites = Sites::pair("jetson")?;
    let (idle, worker) = (sites.deploy("idle", "", "idle")?, sites.deploy("worker", HOOKS, "worker")?);
    sites.deploy("own", "--may-restart -v models:/models", "own")?;
    sites.says(
        "godwit exec own -- sh -c 'cat /lib/*/libc.so.6 /lib/*/libc.so.6 >/models/a; echo kept >/models/b'",
        "",
    )?;
    for to in ["s2", "s1"] {
        sites.moves("idle", to, "alive")?;
        sites.status("idle", &idle)?;
        sites.says("godwit exec idle -- sh -c '/service acquire; /service release'", "gpu=ok")?;
        sites.moves("worker", to, "by its hooks")?;
        sites.status("worker", &worker)?;
        sites.moves("own", to, "by a restart")?;
        sites.status("own", "gpu=ok")?;
        sites.says("godwit exec own -- cat /models/b", "kept")?;
    }
    sites.says("godwit migrate own --wait | grep -E ' [0-9]{7} B to move'", "")?;

    // A checkpoint runs the hooks too, and so does its restore.
    sites.says("godwit checkpoint worker /tmp/saved", "")?;
    sites.status("worker", &worker)?;
    sites.says("godwit rm --force worker; godwit restore /tmp/saved", "")?;
    sites.status("worker", &worker)?;

    plug(sites.0.node(2).site(), "jetson 601")?;
    sites.shows("! godwit check worker", "another driver")?;
    sites.stays("worker", "another driver")?;
    sites.says("godwit update worker --may-restart", "")?;
    sites.moves("worker", "s2", "by a restart")?;
    sites.status("worker", "driver=601 gpu=ok").map(drop)
}

#[test]
fn the_drivers_checkpoint_moves_a_gpus_memory_or_leaves_it_at_the_source() -> Result<()> {
    let sites = Sites::pair("card")?;
    let status = sites.deploy("own", "", "own")?;
    for to in ["s2", "s1"] {
        sites.moves("own", to, "by the driver's checkpoint")?;
        sites.status("own", &status)?;
    }
    sites.says("godwit checkpoint own /tmp/saved", "")?;
    let target = sites.0.node(2).site();
    target.lab().injects_faults();
    for (call, reason) in [("action restore", "RESTORE failed"), ("get-restore-tid", "does not find the CUDA state")] {
        target.shell(&format!("echo '{call}' >/run/gpu/fail"))?;
        sites.says(": >/run/gpu/calls", "")?;
        sites.stays("own", reason)?;
        sites.says("grep -o 'action [a-z]*' /run/gpu/calls | cut -c8- | xargs", "lock checkpoint restore unlock")?;
    }
    Ok(())
}

#[test]
fn a_site_gives_only_the_kinds_that_it_grants_and_says_what_it_lacks() -> Result<()> {
    let settings = Settings::default();
    let sites = Sites::up(&[("jetson", settings.clone()), ("jetson", settings.with("engine", "runc"))])?;
    for node in &sites.0.nodes {
        node.site().shell("cd /etc/cdi; sed s,nvidia.com/gpu,example.com/npu, nvidia.yaml >npu.yaml")?;
    }
    sites.shows("godwit sites | grep -c 'npu=0.*?.*? / ?'", "2")?;
    sites.says("godwit tenant add acme; ! godwit deploy --tenant acme --gpus 1 gpu-service", "`guest_devices`")?;
    sites.says(&format!("godwit deploy --name npu --device example.com/npu=all {HOOKS} gpu-service"), "")?;
    sites.stays("npu", "`deployer_devices`")?;
    sites.says("godwit deploy --name greedy --site s2 -e NVIDIA_VISIBLE_DEVICES=nvidia.com/gpu=all gpu-service", "")?;
    sites.says(
        "! godwit exec greedy -- sh -c 'mknod /dev/nvidia0 c 10 229 && cat /dev/nvidia0'",
        "nvidia0: Operation not permitted",
    )?;

    sites.says("godwit profile add half --cpus 0.1 --gpu 1 --gpu-share 0.6", "1 (0.6)")?;
    sites.says("! godwit deploy --profile half --gpu-share 0.7 gpu-service", "allows a smaller part")?;
    sites
        .says("godwit deploy --profile half gpu-service; ! godwit deploy --profile half gpu-service", "does not fit")?;

    sites.says("sed -i s/disable-device-node-modification/mount/ /etc/cdi/nvidia.yaml", "")?;
    sites.deploy("mounted", HOOKS, "worker")?;
    sites.says("! godwit check mounted", "has the mount /params from a hook")?;
    sites.stays("mounted", "has the mount /params")?;
    let said = sites.says("rm /opt/driver-s1/*; godwit doctor || :", "libcuda.so.600, which this host lacks")?;
    ensure!(said.contains("nvidia-ctk cdi generate"), "{said}");
    Ok(())
}
