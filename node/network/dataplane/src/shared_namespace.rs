//! A network namespace that members of a group share. A bind mount keeps it, so that any member may exit or restart.
//!
//! Its loopback interface can drop TCP segments: a dumped member's kernel would acknowledge bytes that no checkpoint has, and one
//! that is not restored yet would answer with resets. The rule matches an interface group, so no `nft` runs in the downtime.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::{NSFS_MAGIC, statfs};
use rtnetlink::LinkUnspec;
use rtnetlink::packet_route::link::LinkAttribute;

use super::netlink::{self, failed};
use super::nft;
use crate::Error;

/// The directory of the mounts, in the run directory.
const NAMESPACES: &str = "networks";

/// The interface group of a loopback interface that is held.
pub const HELD: u32 = 26487;

/// The mark of the packets that CRIU and `godwit-tcp` forge.
const FORGED: u32 = 0xC114;

/// The place of a namespace's mount.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedNamespace(pub PathBuf);

/// A thread in the namespace, whose id serves where a process in it is needed. It ends on drop.
pub struct NamespaceThread {
    pub id: u32,
    _end: mpsc::Sender<()>,
}

impl SharedNamespace {
    pub fn at(run: &Path, name: &str) -> Self {
        Self(run.join(NAMESPACES).join(name))
    }

    pub fn all(run: &Path) -> impl Iterator<Item = Self> {
        fs::read_dir(run.join(NAMESPACES)).into_iter().flatten().flatten().map(|entry| Self(entry.path()))
    }

    pub fn exists(&self) -> bool {
        statfs(&self.0).is_ok_and(|found| found.filesystem_type() == NSFS_MAGIC)
    }

    /// Enters the namespace, and creates it if it is absent. Calls must not overlap.
    pub async fn open(&self) -> Result<NamespaceThread, Error> {
        if self.exists() {
            return self.enter().await;
        }
        let thread = NamespaceThread::start(|| Ok(unshare(CloneFlags::CLONE_NEWNET)?)).await?;
        thread.set_loopback_group(0).await?;
        let rules = format!(
            "table inet godwit-loopback {{ chain hold {{\ntype filter hook prerouting priority -600;\n\
             iifgroup {HELD} meta l4proto tcp meta mark != {FORGED} drop\n}}\n}}\n"
        );
        nft::apply_inside(thread.id, &rules).await?;
        let keep = || {
            self.0.parent().map_or(Ok(()), fs::create_dir_all)?;
            File::create(&self.0)?;
            let source = format!("/proc/{}/ns/net", thread.id);
            Ok(mount(Some(source.as_str()), &self.0, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
        };
        keep().map_err(Error::io("keep a network namespace at", &self.0))?;
        Ok(thread)
    }

    pub async fn enter(&self) -> Result<NamespaceThread, Error> {
        let path = self.0.clone();
        NamespaceThread::start(move || Ok(setns(File::open(path)?, CloneFlags::CLONE_NEWNET)?)).await
    }

    /// Drops TCP segments on loopback, or passes them again. A no-op if the namespace is absent.
    pub async fn hold_loopback(&self, is_held: bool) -> Result<(), Error> {
        if !self.exists() {
            return Ok(());
        }
        self.enter().await?.set_loopback_group(if is_held { HELD } else { 0 }).await
    }

    /// Lets the namespace end with its last process.
    pub fn remove(&self) {
        // Both fail if it is absent.
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
        let _ = fs::remove_file(&self.0);
    }
}

impl NamespaceThread {
    async fn start(enter: impl FnOnce() -> io::Result<()> + Send + 'static) -> Result<Self, Error> {
        let ((_end, ended), (tell, told)) = (mpsc::channel(), tokio::sync::oneshot::channel());
        std::thread::spawn(move || {
            let _ = tell.send(enter().map(|()| nix::unistd::gettid().as_raw().unsigned_abs()));
            let _ = ended.recv();
        });
        let entered = told.await.unwrap_or_else(|gone| Err(io::Error::other(gone)));
        Ok(Self { id: entered.map_err(failed("enter a group's network namespace"))?, _end })
    }

    async fn set_loopback_group(&self, group: u32) -> Result<(), Error> {
        netlink::session(Some(self.id), async move |handle| {
            let mut link = LinkUnspec::new_with_ifindex(1).up().build();
            link.attributes.push(LinkAttribute::Group(group));
            handle.link().set(link).execute().await.map_err(failed("configure a group's loopback interface"))
        })
        .await
    }
}
