//! Scripted migrations with other tools, using the same workload and link, and compared by the workload's own
//! measurements. Each tool is described as data: which commands run on which host.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use godwit_tests::artifacts::run;
use godwit_tests::wait::until;
use godwit_tests::workload::{self, IMAGE};
use godwit_tests::{Mesh, Site};

use crate::journal::Run;
use crate::ssh::trust_each_other;

/// A way to move the workload. Scripts know `$mb`, its memory, `$other`, the other site's address, and a directory in memory,
/// /run/peer, that is empty at first; and what is in `PREAMBLE`.
#[derive(Debug)]
pub struct Method {
    pub name: &'static str,
    /// For people.
    pub label: &'static str,
    /// Debian packages that it needs beyond the lab's base.
    packages: &'static [&'static str],
    /// At both sites, once.
    ready: &'static str,
    /// At the source.
    start: &'static str,
    /// At the target, before the clock runs.
    prepare: &'static str,
    /// From here on the clock runs. At the source,
    leave: &'static str,
    /// and at the target; or, where there is only one, there.
    arrive: &'static str,
    /// Prints the workload's pid.
    pid: &'static str,
    /// At both sites, after each run.
    clean: &'static str,
    /// Source and target are one.
    alone: bool,
    /// CRIU moves the memory through pipes that it enlarges, which needs a right that a machine may withhold.
    large_pipes: bool,
}

/// In the order of the table.
pub static METHODS: [Method; 5] = [
    Method {
        name: "docker-scp",
        label: "docker checkpoint + tar + scp + create + start",
        packages: &[],
        ready: "",
        start: "docker run -d --name peer $IMAGE --memory-mb $mb",
        prepare: "",
        leave: "docker checkpoint create --checkpoint-dir /run/peer peer cp
            tar -c -C /run/peer -f /run/peer/all.tar cp -C $(upper) .
            scp -q /run/peer/all.tar $other:/run/peer/all.tar",
        arrive: "id=$(docker create --name peer $IMAGE --memory-mb $mb)
            tar -x -C /run/peer -f /run/peer/all.tar
            rm /run/peer/all.tar
            mv /run/peer/cp /var/lib/docker/containers/$id/checkpoints/
            cp -a /run/peer/. $(upper)/
            docker start --checkpoint cp peer",
        pid: "docker inspect -f '{{.State.Pid}}' peer",
        clean: CLEAN_DOCKER,
        alone: false,
        large_pipes: false,
    },
    Method {
        name: "runc-rsync",
        label: "runc checkpoint + rsync + restore",
        packages: &["rsync"],
        ready: BUNDLE,
        start: "cp -a /run/bundle /run/peer/
            runc run -d --bundle /run/peer/bundle peer </dev/null >/dev/null 2>&1",
        prepare: "",
        leave: "runc checkpoint --image-path /run/peer/images --tcp-established peer
            rsync -a /run/peer/ $other:/run/peer/",
        arrive: "runc restore -d --image-path /run/peer/images --tcp-established --bundle /run/peer/bundle peer \
            </dev/null >/dev/null 2>&1
            nsenter -t $(pid) -n ip link set lo up",
        pid: "runc state peer | sed -n 's/.*\"pid\": \\([0-9]*\\),/\\1/p'",
        clean: "runc delete --force peer",
        alone: false,
        large_pipes: false,
    },
    Method {
        name: "docker-postcopy",
        label: "docker + CRIU's post-copy, created before, started last",
        packages: &[],
        ready: "",
        start: "docker run -d --name peer $IMAGE --memory-mb $mb",
        prepare: "mkdir /run/peer/work
            printf '%s\\n' lazy-pages 'work-dir /run/peer/work' tcp-established >/run/peer/criu.conf
            docker create --name peer --annotation org.criu.config=/run/peer/criu.conf $IMAGE --memory-mb $mb",
        leave: "mkdir /run/peer/images /run/peer/work
            mkfifo /run/peer/ready
            id=$(docker inspect -f '{{.Id}}' peer)
            runc --root /run/docker/runtime-runc/moby checkpoint --lazy-pages --page-server 0.0.0.0:7000 --status-fd 3 \
                --tcp-established --image-path /run/peer/images --work-path /run/peer/work $id \
                3>/run/peer/ready </dev/null >/run/peer/log 2>&1 &
            head -c 1 /run/peer/ready >/dev/null
            tar -c -C /run/peer images -C $(upper) . | ssh $other tar -x -C /run/peer",
        arrive: "id=$(docker inspect -f '{{.Id}}' peer)
            mv /run/peer/images /var/lib/docker/containers/$id/checkpoints/cp
            cp -a /run/peer/data $(upper)/
            criu lazy-pages --page-server --address $other --port 7000 -D /var/lib/docker/containers/$id/checkpoints/cp \
                -W /run/peer/work </dev/null >/run/peer/log 2>&1 &
            docker start --checkpoint cp peer
            wait",
        pid: "docker inspect -f '{{.State.Pid}}' peer",
        clean: CLEAN_DOCKER,
        alone: false,
        large_pipes: true,
    },
    Method {
        name: "podman",
        label: "podman checkpoint + scp + restore, not compressed",
        packages: &["podman"],
        ready: "docker save $IMAGE | $PODMAN load",
        start: "$PODMAN run -d --name peer --network none $IMAGE --memory-mb $mb",
        prepare: "",
        leave: "$PODMAN container checkpoint --compress none --tcp-established --export /run/peer/all.tar peer
            scp -q /run/peer/all.tar $other:/run/peer/all.tar",
        arrive: "$PODMAN container restore --tcp-established --import /run/peer/all.tar
            nsenter -t $(pid) -n ip link set lo up",
        pid: "$PODMAN inspect -f '{{.State.Pid}}' peer",
        clean: "$PODMAN rm --force --time 0 peer",
        alone: false,
        large_pipes: false,
    },
    Method {
        name: "criu-alone",
        label: "CRIU dump + restore on one host: no engine, no network, images in memory",
        packages: &[],
        ready: "",
        start: "mkdir /run/peer/images
            # What else is open is its caller's, and of files that CRIU does not find from here.
            bash -c 'for fd in /proc/self/fd/*; do ((${fd##*/} <= 2)) || eval \"exec ${fd##*/}>&-\"; done
                exec setsid /run/bundle/workload --memory-mb $0 --file /run/peer/journal' $mb </dev/null >/dev/null 2>&1 &
            echo $! >/run/peer/pid",
        prepare: "",
        leave: "criu dump --tree $(cat /run/peer/pid) -D /run/peer/images $LEAN",
        arrive: "criu restore --restore-detached -D /run/peer/images $LEAN",
        pid: "cat /run/peer/pid",
        clean: "kill -KILL $(cat /run/peer/pid)",
        alone: true,
        large_pipes: false,
    },
];

/// Containerd leaves a copy of each checkpoint that it has restored, and a site's `/tmp` is in its memory.
const CLEAN_DOCKER: &str = "docker rm -f peer; rm -rf /tmp/ctrd-checkpoint*";

/// Three times what the slowest takes for a gigabyte; what hangs takes its processes with it.
const SCRIPT_MAX_S: &str = "120";

/// A script that has ended has done its work: what does not answer then never will.
const ANSWERING: Duration = Duration::from_secs(20);

/// What an OCI runtime needs: a root with the program, and how to run it. Without a terminal, and with a root that it may
/// write to.
const BUNDLE: &str = r#"
    mkdir -p /run/bundle/rootfs/data
    cp /run/bundle/workload /run/bundle/rootfs/
    cd /run/bundle && rm -f config.json && runc spec
    sed -i -e 's/"terminal": true/"terminal": false/' -e 's/"readonly": true/"readonly": false/' \
        -e "s|\"sh\"\$|\"/workload\", \"--memory-mb\", \"$mb\"|" config.json"#;

/// Before every script, and `pid`. Where the engine keeps the container's writable layer: CRIU restores only what finds its open files.
const PREAMBLE: &str = r#"
    upper() { docker inspect -f '{{.GraphDriver.Data.UpperDir}}' peer; }
    export PODMAN_IGNORE_CGROUPSV1_WARNING=1
    PODMAN="podman --runtime runc --root /var/lib/docker/podman --runroot /run/podman"
    LEAN="--tcp-established --network-lock skip --manage-cgroups=ignore"
"#;

/// Moves the workload so often, from its start each time; hands each on as soon as it is measured.
pub fn measure(
    mesh: &Mesh,
    method: &Method,
    mb: u64,
    runs: usize,
    mut keep: impl FnMut(Run) -> Result<()>,
) -> Result<()> {
    let pair = Pair { source: mesh.node(1).site(), target: mesh.node(2).site(), method, mb };
    // Archives in memory, and what containerd keeps of a checkpoint, are several times the container.
    pair.source.lab().adjust(mesh.nodes.len(), &["--memory", "9g"])?;
    pair.ready()?;
    let _raised = method.large_pipes.then(LargePipes::allow).transpose()?;
    (0..runs).try_for_each(|_| keep(pair.once()?))
}

/// A method at work.
struct Pair<'a> {
    source: &'a Site,
    target: &'a Site,
    method: &'a Method,
    mb: u64,
}

impl Pair<'_> {
    fn once(&self) -> Result<Run> {
        let Self { source, target, method, mb } = *self;
        let here = if method.alone { source } else { target };
        self.clean()?;
        self.run(source, method.start)?;
        until("the workload answers", ANSWERING, || self.gap(source))?;
        self.run(target, method.prepare)?;
        let (sent, start) = (sent_bytes(source)?, Instant::now());
        if method.alone {
            // In one script: entering the site again would count as downtime, and takes as long as CRIU.
            self.run(source, &format!("{}\n{}", method.leave, method.arrive))?;
        } else {
            self.run(source, method.leave)?;
            self.run(target, method.arrive)?;
        }
        let total_ms = start.elapsed().as_secs_f64() * 1000.0;
        let bytes = if method.alone { 0 } else { sent_bytes(source)?.saturating_sub(sent) };
        let downtime_ms = until("the workload's own account", ANSWERING, || self.gap(here))?;
        self.clean()?;
        Ok(Run { cell: format!("{}-{mb}", method.name), downtime_ms, total_ms, bytes, ..Run::default() })
    }

    /// What a script says in passing is nobody's figure.
    fn run(&self, site: &Site, script: &str) -> Result<()> {
        let other = if site.name == self.source.name { self.target } else { self.source };
        let pid = self.method.pid;
        let given = format!("mb={}\nother={}\nIMAGE={IMAGE}\n{PREAMBLE}\npid() {{ {pid}; }}", self.mb, other.address());
        let script = format!("{given}\nexec >/dev/null\n{script}");
        let mut command = site.command("timeout");
        run(command.args([SCRIPT_MAX_S, "sh", "-euc", &script]))
            .with_context(|| format!("{} in site {}", self.method.name, site.name))
            .map(drop)
    }

    fn clean(&self) -> Result<()> {
        let script = format!("{{ {}; }} 2>/dev/null || true\nrm -rf /run/peer\nmkdir /run/peer", self.method.clean);
        [self.source, self.target].iter().try_for_each(|site| self.run(site, &script))
    }

    /// What the sites need for it: the image, the program, packages, and each other's key.
    fn ready(&self) -> Result<()> {
        let sites = [self.source, self.target];
        if !self.method.packages.is_empty() {
            self.source.lab().add(self.method.packages)?;
        }
        let (_, program) = workload::build()?;
        let program = std::fs::read(&program).with_context(|| format!("read {}", program.display()))?;
        trust_each_other(sites)?;
        for site in sites {
            workload::load_image(site)?;
            site.put(&program, "/run/bundle/workload")?;
            site.shell("chmod 755 /run/bundle/workload")?;
        }
        sites.into_iter().try_for_each(|site| self.run(site, self.method.ready))
    }

    /// The largest gap between two ticks that the workload knows of.
    fn gap(&self, site: &Site) -> Result<f64> {
        #[derive(serde::Deserialize)]
        struct Gaps {
            max_gap_ms: f64,
        }
        let pid = self.method.pid;
        let ask = "nsenter -t $pid -n -- curl -sf http://127.0.0.1:8080/gaps";
        let said = site.shell(&format!("{PREAMBLE}\npid=$({pid})\ntest -n \"$pid\"\n{ask}"))?;
        let gaps: Gaps = serde_json::from_str(&said).with_context(|| format!("/gaps answered {said}"))?;
        Ok(gaps.max_gap_ms)
    }
}

/// Lets everybody have pipes of the size that CRIU wants, for as long as it exists.
struct LargePipes {
    before: String,
}

impl LargePipes {
    const MOST: &str = "/proc/sys/fs/pipe-max-size";
    const WANTED: &str = "268435456";

    fn allow() -> Result<Self> {
        let before = std::fs::read_to_string(Self::MOST).with_context(|| format!("read {}", Self::MOST))?;
        std::fs::write(Self::MOST, Self::WANTED).with_context(|| format!("write {}", Self::MOST))?;
        Ok(Self { before })
    }
}

impl Drop for LargePipes {
    fn drop(&mut self) {
        if let Err(error) = std::fs::write(Self::MOST, &self.before) {
            eprintln!("bench: {} stays at {}: {error}", Self::MOST, Self::WANTED);
        }
    }
}

pub(super) fn sent_bytes(site: &Site) -> Result<u64> {
    let said = site.shell("cat /sys/class/net/eth0/statistics/tx_bytes")?;
    said.trim().parse().with_context(|| format!("bytes sent: {said}"))
}
