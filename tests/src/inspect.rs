//! Inspects a site's machine directly, independently of Godwit's own reports.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::lab::Site;
use crate::node::Node;

/// Whether exactly one container runs in all these sites, at `owner`, and nothing else is at any site that the handoffs so far
/// have needed: no other container, process, mount, cgroup, network, route or firewall rule, no file in memory.
///
/// # Errors
/// What is not so.
pub fn quiet(nodes: &[Node], owner: &str) -> Result<()> {
    for node in nodes {
        let site = node.site();
        let running = containers(site, "running")?;
        let expected = usize::from(node.name == owner);
        ensure!(running.len() == expected, "{owner} owns the container; at {} run {running:?}", node.name);
        let found = site.shell(&looks(expected, has_daemon(site)?))?;
        ensure!(found.trim().is_empty(), "left at {}:\n{found}", node.name);
    }
    Ok(())
}

/// Saves each site's state in `dir`, for diagnosing a failed check.
pub fn keep(nodes: &[Node], dir: &Path) {
    for node in nodes {
        // What cannot be had is not there.
        let text = node.site().shell(EVIDENCE).unwrap_or_else(|error| format!("{error:#}"));
        let _ = std::fs::write(dir.join(format!("{}.state", node.name)), text);
    }
}

/// The engine's containers in this state.
///
/// # Errors
/// When the engine does not answer.
pub fn containers(site: &Site, state: &str) -> Result<Vec<String>> {
    if !has_daemon(site)? {
        let listed = site.shell("runc --root /run/godwit/runc list 2>/dev/null || true")?;
        let fields = listed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        return Ok(fields.filter(|line| line.get(2) == Some(&state)).map(|line| line[0].to_owned()).collect());
    }
    let filter = format!("status={state}");
    let listed =
        crate::artifacts::run(site.command("docker").args(["ps", "-a", "--no-trunc", "-q", "--filter", &filter]))?;
    Ok(listed.split_whitespace().map(str::to_owned).collect())
}

/// Whether the site's engine is Docker, and not runc by itself.
pub(crate) fn has_daemon(site: &Site) -> Result<bool> {
    let said = site.shell("if [ -S /run/docker.sock ] && [ ! -d /var/lib/godwit/engine/runc ]; then echo yes; fi")?;
    Ok(!said.is_empty())
}

/// One script of all that is looked for: it prints what is wrong.
fn looks(running: usize, has_daemon: bool) -> String {
    let (of_engine, each) = if has_daemon { (DOCKER_NONE, DOCKER_ONE_EACH) } else { (&[][..], RUNC_ONE_EACH) };
    let none = NONE.iter().chain(of_engine).chain(if running == 0 { AWAY } else { &[] });
    let none = none.map(|(what, script)| format!("found=$({script})\n[ -z \"$found\" ] || echo \"{what}: $found\"\n"));
    let each = each.iter().map(|(what, script)| {
        format!(
            "found=$({script})\ncount=$(printf '%s' \"$found\" | grep -c .)\n\
             [ \"$count\" = {running} ] || echo \"{what}: $count, not {running}: $found\"\n"
        )
    });
    format!("set +e\n{}exit 0", none.chain(each).collect::<String>())
}

/// Each prints what must not be there.
const NONE: &[(&str, &str)] = &[
    ("stopped tasks", "ps -eo stat=,pid=,comm= | grep '^[Tt]'"),
    ("zombies", "ps -eo stat=,pid=,ppid=,comm= | grep '^Z'"),
    (
        "frozen cgroups",
        "find /sys/fs/cgroup -name freezer.state -exec grep -l FROZEN {} + 2>/dev/null
         find /sys/fs/cgroup -name cgroup.freeze -exec grep -l 1 {} + 2>/dev/null",
    ),
    (
        "mounts of godwit",
        "awk '$2 ~ \"^/(var/lib|run)/godwit/\" && $2 !~ \"/(rootfs|sync-counts)$\" { print $2 }' /proc/mounts",
    ),
    (
        "processes of handoffs",
        "ps -eo pid=,args= | grep -E ' (/proc/self/exe (hold-dump|guard-pages|allocate-pages)|[^ ]*criu |[^ ]*godwit-runtime |[^ =]*runc )' | grep -v -e grep -e ' conmon '",
    ),
    (
        "folders of handoffs",
        "find /run/godwit /var/lib/godwit/handoffs /var/lib/godwit/*/frozen -mindepth 1 \
        ! -name api.sock ! -path '/run/godwit/runc*' ! -path /run/godwit/containers ! -path /run/godwit/handoffs ! -path /run/godwit/sleep \
        ! -path /run/godwit/members ! -path /run/godwit/networks ! -path /run/godwit/owed ! -path '/run/godwit/devices*' \
        ! -path /run/godwit/exec ! -path /run/godwit/fences ! -path /run/godwit/recovering ! -path '/run/godwit/needs*' \
        ! -path '/run/godwit/endpoints*' ! -path '/run/godwit/exposed*' ! -path '/run/godwit/baselines*' ! -path /run/godwit/boot ! -path /run/godwit/running \
        ! -path '/run/godwit/released*' ! -path /run/godwit/return-paths ! -path /run/godwit/ports.json ! -path /run/godwit/relay.sock \
        \\( -name 'filter-*' -o ! -path '/run/godwit/sync-counts*' \\) 2>/dev/null | head -n 5",
    ),
    (
        // Behind each way into the tunnel lies one, for when that is gone.
        "routes into nowhere",
        "ip -4 route show table main proto 103 | awk '
           / dev godwit-hold / { print } / dev godwit-tunnel / { far[$1] } /^blackhole / { none[$2] }
           END { for (one in none) if (!(one in far)) print \"blackhole\", one }'",
    ),
];

/// As [`NONE`], of Docker.
const DOCKER_NONE: &[(&str, &str)] = &[
    (
        "processes that stand for no container",
        "for pid in $(pgrep -f '^godwit-anchor --'); do
           [ -n \"$(cat /proc/$pid/task/$pid/children)\" ] || echo $pid
         done",
    ),
    (
        "locks of CRIU in networks",
        "for pid in $(docker ps -q | xargs -r docker inspect -f '{{.State.Pid}}'); do
           nsenter --target $pid --net nft list tables 2>/dev/null | grep -i criu
           nsenter --target $pid --net iptables-save 2>/dev/null | grep -i criu
         done; nft list tables | grep -i criu; iptables-save | grep -i criu",
    ),
];

/// Each prints one line for each container that runs.
const DOCKER_ONE_EACH: &[(&str, &str)] = &[
    ("containers", "docker ps -aq"),
    ("roots", "awk '$3 == \"overlay\" && $2 ~ \"^/var/lib/docker/(overlay2|rootfs)/\" { print $2 }' /proc/mounts"),
    ("folders of containers", "ls /var/lib/docker/containers"),
    ("tasks of containerd", "ls /run/docker/containerd/daemon/io.containerd.runtime.v2.task/moby 2>/dev/null"),
    ("shims", "pgrep -f '^[^ ]*containerd-shim'"),
    ("cables", "ls /sys/class/net | grep '^gw'"),
    ("cgroups", "find /sys/fs/cgroup -type d -regextype egrep -regex '.*/[0-9a-f]{64}' -printf '%f\\n' | sort -u"),
];

/// As [`DOCKER_ONE_EACH`], without Docker.
const RUNC_ONE_EACH: &[(&str, &str)] = &[
    ("containers", "ls -d /var/lib/godwit/engine/runc/containers/*/* 2>/dev/null"),
    ("roots", "awk '$3 == \"overlay\" && $2 ~ \"/rootfs$\" { print $2 }' /proc/mounts"),
    ("records of runc", "ls /run/godwit/runc 2>/dev/null"),
    ("processes that look after containers", "pgrep -x conmon"),
    ("cables", "ls /sys/class/net | grep '^gw'"),
    (
        "cgroups",
        "find /sys/fs/cgroup -type d -regextype egrep -regex '.*/godwit/[0-9a-f]{32}' -printf '%f\\n' | sort -u",
    ),
];

/// Each prints what must not be there where no container runs.
const AWAY: &[(&str, &str)] = &[
    ("sheltered files", "find /var/lib/docker/godwit -mindepth 3 -maxdepth 3 2>/dev/null"),
    ("mirrors of volumes", "grep -o '/var/lib/docker/volumes/[^ /]*/godwit' /proc/mounts"),
    ("edits of devices", "ls /run/godwit/devices 2>/dev/null"),
    ("supervisors of baselines", "pgrep -af '^[^ ]*godwit-baseline( |$)'"),
    ("files of baselines", "ls /run/godwit/baselines 2>/dev/null"),
    ("marks of releases", "find /run/godwit/released /var/lib/godwit/engine/released -type f 2>/dev/null"),
    ("records of needs", "ls /run/godwit/needs 2>/dev/null"),
    (
        "rules for containers",
        r#"range=$(ip -4 -o addr show dev godwit0 | awk '{ split($4, part, "."); print part[1] "[.]" part[2] }')
       iptables-save | grep -E -- "-[sd] $range[.][0-9.]+/32" | grep -vE -- '^-A INPUT .* --dport (53|4153) '"#,
    ),
];

/// What there is.
const EVIDENCE: &str = r"set +e; exec 2>&1; set -x
docker ps -a --no-trunc; runc --root /run/godwit/runc list
ps -eo pid,ppid,stat,wchan:20,lstart,args --forest
ps -eLo pid,tid,stat,wchan:30,comm | grep -E 'godwit|docker|criu'
ip -4 route show table all proto 103; ip -br link; ip -br addr
nft list tables; iptables-save
find /run/godwit /var/lib/godwit/handoffs
find /sys/fs/cgroup -type d -regextype egrep -regex '.*/[0-9a-f]{64}'
df; cat /proc/mounts
for log in $(find /run/godwit -name '*.log'); do echo == $log; tail -n 60 $log; done
tail -n 80 /var/log/dockerd.log
true";
