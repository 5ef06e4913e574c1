//! The kernel's part of a protected container's gate: its outgoing packets wait for the daemon once it has synced a write.
//!
//! ```text
//!  fsync, syncfs, a direct write --> a BPF program counts it, by the caller's network namespace
//!  an outgoing packet --> is the count covered? -- yes --> it passes
//!                                               `- no ---> it waits in NFQUEUE
//! ```
//!
//! The daemon *covers* a count when the standby has those writes. Where the kernel cannot count, every packet is queued.
//!
//! Invariant: counts and rules outlast the daemon, and a queue without a reader drops its packets.

mod bpf;
mod counts;
mod programs;
mod queue;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::{fs, io, thread};

pub use counts::{Counts, Reading};
use nix::sched::{CloneFlags, unshare};
pub use queue::Queue;
use serde::{Deserialize, Serialize};

/// The directory of the [`Counts`], in a site's run directory.
pub const COUNTS: &str = "sync-counts";

/// Identifies the gate of a container, or that of all members of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key(u64);

impl Key {
    /// That of the proofs. No container's key is even.
    const SCRATCH: Self = Self(2);

    /// The key for a hash of a container's id.
    #[must_use]
    pub fn from_hash(hash: [u8; 32]) -> Self {
        Self(u64::from_le_bytes(hash.as_chunks().0[0]) | 1)
    }
}

/// What a network namespace needs to get its gate. The site keeps it in a file, for the OCI runtime's hook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The gate of the container's group.
    pub gate: Key,
    /// The container's own key.
    pub member: Key,
    /// The directory of the site's [`Counts`]; none if the kernel cannot count.
    pub counts: Option<PathBuf>,
    /// Whether the container's file systems have passed [`Counts::watch`], or its gate queues every packet.
    pub is_checked: bool,
}

impl Marker {
    /// None if there is no such file.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn read(path: &Path) -> io::Result<Option<Self>> {
        match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            json => Ok(Some(serde_json::from_slice(&json?)?)),
        }
    }

    /// Gives this thread's network namespace the gate. Idempotent.
    ///
    /// # Errors
    /// If iptables or the kernel refuses.
    pub fn install(&self) -> io::Result<()> {
        const QUEUE: &str = "-j NFQUEUE --queue-num 0";
        let Some(directory) = &self.counts else { return set_rule(Some(QUEUE)) };
        let counts = Counts::open(directory)?;
        if !counts.has_namespace(self.gate)? {
            let filter = counts.filter(self.gate)?;
            set_rule(Some(&format!("-m bpf --object-pinned \"{}\" {QUEUE}", filter.display())))?;
            counts.add_namespace(self.gate, self.member)?;
        }
        Ok(())
    }

    /// Removes the container's counts, and with a group's leader those of its gate.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn forget(&self) -> io::Result<()> {
        self.counts.as_ref().map_or(Ok(()), |directory| Counts::open(directory)?.remove(self.member))
    }
}

/// Proves that the host can give a network namespace a gate, with these counts or without any.
///
/// # Errors
/// Why it cannot.
pub fn prove(counts: Option<&Counts>) -> io::Result<()> {
    let counts = counts.map(|counts| counts.directory().to_owned());
    let marker = Marker { gate: Key::SCRATCH, member: Key::SCRATCH, counts, is_checked: true };
    in_new_network(|| Queue::bind().and_then(|_queue| marker.install())).and(marker.forget())
}

/// Runs a proof on a thread that has a network namespace of its own.
fn in_new_network(proof: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    let inside = || unshare(CloneFlags::CLONE_NEWNET).map_err(io::Error::from).and_then(|()| proof());
    thread::scope(|scope| scope.spawn(inside).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Removes the gate of this thread's network namespace.
///
/// # Errors
/// If iptables fails.
pub fn remove() -> io::Result<()> {
    set_rule(None)
}

/// Replaces the rule for outgoing packets. It is one of iptables, because some kernels lack the queue of nftables, and all lack its
/// match by a BPF program. The chain precedes the fence, which so drops a packet that has waited beyond the lease.
fn set_rule(rule: Option<&str>) -> io::Result<()> {
    let added = rule.map(|rule| format!("-A POSTROUTING ! -o lo {rule}\n")).unwrap_or_default();
    let rules = format!("*mangle\n-F POSTROUTING\n{added}COMMIT\n");
    let has_ipv6 = Path::new("/proc/sys/net/ipv6").exists();
    let mut programs = ["iptables-restore"].into_iter().chain(has_ipv6.then_some("ip6tables-restore"));
    programs.try_for_each(|program| godwit_os::pipe::feed(program, &["--wait", "--noflush"], &rules))
}
