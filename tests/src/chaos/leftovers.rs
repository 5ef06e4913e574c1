//! Looks for what the sites keep without need: first beside the running containers, then after all are removed.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use super::history::{Line, SiteNote};
use super::site::{ChaosSite, POLL};
use crate::inspect;
use crate::protection::now_ms;

/// The time that the sites have to clean up. It bounds a hang, and asserts no speed.
const CLEAN_UP: Duration = Duration::from_secs(60);

/// Prints the directories and markers that are named after a container.
const NAMED: &str = "find /var/lib/godwit/standby /run/godwit/containers /run/godwit/fences -mindepth 1 -maxdepth 1 \
    2>/dev/null || true";

/// Prints the path of each listening UNIX socket below Godwit's directories, once for each listener.
const LISTENERS: &str = r#"awk '$4 == "00010000" && $8 ~ "^/(run|var/lib)/godwit/" { print $8 }' /proc/net/unix"#;

/// Docker keeps the directory of a container that it was creating when it was killed, and never lists or removes it. Without its
/// configuration nothing shows whose it was, so it is not Godwit's to delete.
const REMOVE_DOCKERS_DEBRIS: &str = r#"for id in $(grep 'failed to load container.*config.v2.json: no such file' /var/log/dockerd.log |
    grep -oE 'container=[0-9a-f]{64}' | cut -d= -f2); do rm -rf "/var/lib/docker/containers/$id"; done"#;

/// Removes all containers, and returns what stayed at the sites before and after that.
pub fn find(sites: &[ChaosSite], stranded: &[String]) -> Vec<SiteNote> {
    let mut found = lasting(sites, "after `godwit stop`", |site| end_moves(site, stranded));
    found.extend(lasting(sites, "beside the containers", beside_containers));
    for site in sites {
        for line in site.lines(0).iter().filter(|line| line.owner_name == site.node.name) {
            if let Err(why) = site.node.say(&["rm", "--force", &line.name]) {
                let text = format!("{} cannot be removed: {why:#}", line.name);
                found.push(SiteNote { site: site.number, at_ms: now_ms(), text });
            }
        }
    }
    found.extend(lasting(sites, "after all containers were removed", |site| {
        site.node.site().shell(REMOVE_DOCKERS_DEBRIS)?;
        inspect::quiet(std::slice::from_ref(&site.node), "no site")?;
        unneeded(site, &[])
    }));
    found
}

/// The complaints about the sites that never passed `look`. Checkpoints and cleaning up make a site fail it briefly.
fn lasting(sites: &[ChaosSite], when: &str, look: impl Fn(&ChaosSite) -> Result<()>) -> Vec<SiteNote> {
    let began = Instant::now();
    let complaint = |site: &ChaosSite| loop {
        let why = look(site).err()?;
        if began.elapsed() > CLEAN_UP {
            return Some(SiteNote { site: site.number, at_ms: now_ms(), text: format!("{when}: {why:#}") });
        }
        thread::sleep(POLL);
    };
    sites.iter().filter_map(complaint).collect()
}

/// Applies the remedy of `docs/troubleshooting.md` to the site's stranded containers. Fails while one has an open offer.
fn end_moves(site: &ChaosSite, stranded: &[String]) -> Result<()> {
    let is_waiting = |line: &Line| line.owner_name == site.node.name && line.offer.is_some();
    if let Some(line) = site.lines(0).iter().find(|line| stranded.contains(&line.name) && is_waiting(line)) {
        site.node.say(&["stop", &line.name])?;
        bail!("the move of {} stays open", line.name);
    }
    Ok(())
}

fn beside_containers(site: &ChaosSite) -> Result<()> {
    let lines = site.lines(0);
    let owned = lines.iter().filter(|line| line.owner_name == site.node.name).count();
    let running = site.node.site().shell("docker ps --format '{{.Names}} {{.Status}}'")?;
    ensure!(running.lines().count() <= owned, "the site owns {owned} containers, and Docker runs:\n{running}");
    unneeded(site, &lines)
}

/// Fails if the site has a directory or a listener for none of these containers, or two listeners on one socket.
fn unneeded(site: &ChaosSite, lines: &[Line]) -> Result<()> {
    let (name, host) = (&site.node.name, site.node.site());
    let is_needed = |path: &&str| {
        let is_standby = |line: &Line| line.protection.iter().any(|it| it.standby_name.as_ref() == Some(name));
        let is_here =
            |line: &Line| if path.contains("/standby/") { is_standby(line) } else { line.owner_name == *name };
        // A site's relay also serves the ports of containers that run elsewhere.
        let is_relay = path.ends_with("/relay.sock") && !lines.is_empty();
        // The kernel lists the API's socket under the temporary name that it was bound to.
        is_relay
            || path.starts_with(&site.node.socket())
            || lines.iter().any(|line| path.contains(&line.container) && is_here(line))
    };
    let (named, listeners) = (host.shell(NAMED)?, host.shell(LISTENERS)?);
    let left: Vec<&str> = named.lines().chain(listeners.lines()).filter(|path| !is_needed(path)).collect();
    ensure!(left.is_empty(), "no container needs {}", left.join(", "));
    let twice = listeners.lines().find(|path| listeners.lines().filter(|other| other == path).count() > 1);
    ensure!(twice.is_none(), "two processes listen on {}", twice.unwrap_or_default());
    Ok(())
}
