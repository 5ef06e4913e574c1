//! Skips the periodic checks of firewall rules while the kernel reports no change of its firewall. A check starts several programs.
//!
//! nftables counts its transactions, which include those of `iptables-nft`. The tables of `iptables-legacy` have no counter, so their
//! sizes and the offsets of their chains stand for it.

use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};
use std::{fs, io};

use nix::errno::Errno;
use nix::libc;
use socket2::{Domain, Socket, Type};

use super::conntrack;

/// The longest time between two checks.
const TRUSTED: Duration = Duration::from_secs(300);

/// The same while a legacy table exists. A new policy or order of rules keeps its sizes.
const TRUSTED_WITH_LEGACY: Duration = Duration::from_secs(30);

/// A `struct ipt_getinfo` of `linux/netfilter_ipv4/ip_tables.h`. Its first 32 bytes are the table's name.
type LegacyTable = [u8; 84];

/// The version of this network namespace's firewall.
#[derive(Debug, PartialEq, Eq)]
struct Generation {
    nftables: u32,
    legacy: Vec<LegacyTable>,
}

impl Generation {
    fn read() -> io::Result<Self> {
        // The file is absent without the kernel module, and lists only the tables that are in use.
        let names = fs::read_to_string("/proc/thread-self/net/ip_tables_names").unwrap_or_default();
        let legacy = names.lines().map(legacy_table).collect::<io::Result<_>>()?;
        Ok(Self { nftables: nftables_generation()?, legacy })
    }
}

/// Sends `NFT_MSG_GETGEN` of `linux/netfilter/nf_tables.h`. The kernel answers before `send` returns.
pub(crate) fn nftables_generation() -> io::Result<u32> {
    const GET: u16 = 0x0a10;
    const ANSWER: u16 = 0x0a0f;
    const REQUEST: u16 = 1;
    // A `nlmsghdr` with its length, type and flags, and an empty `nfgenmsg`.
    let request = [&20_u32.to_ne_bytes()[..], &GET.to_ne_bytes(), &REQUEST.to_ne_bytes(), &[0; 12]].concat();
    let kernel = conntrack::connect()?;
    kernel.set_nonblocking(true)?;
    kernel.send(&request, 0)?;
    let (answer, _) = kernel.recv_from_full()?;
    // `NFTA_GEN_ID` is the first attribute.
    let id = answer.get(24..28).filter(|_| answer[4..6] == ANSWER.to_ne_bytes());
    id.and_then(|id| id.try_into().ok()).map(u32::from_be_bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

#[allow(unsafe_code)] // No dependency wraps this socket option.
fn legacy_table(name: &str) -> io::Result<LegacyTable> {
    const IPT_SO_GET_INFO: libc::c_int = 64;
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    let (mut table, mut length): (LegacyTable, libc::socklen_t) = ([0; 84], 84);
    table.iter_mut().zip(name.bytes().take(31)).for_each(|(byte, letter)| *byte = letter);
    // SAFETY: the kernel reads and writes at most `length` bytes, which `table` has.
    let result = unsafe {
        let table = table.as_mut_ptr().cast();
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_IP, IPT_SO_GET_INFO, table, &raw mut length)
    };
    Errno::result(result)?;
    Ok(table)
}

/// The generation at which some rules were last found complete, and when.
#[derive(Default)]
pub struct Checked(Option<(Generation, Instant)>);

impl Checked {
    /// Whether the firewall is as at the last successful check.
    fn holds(&self, now: Option<&Generation>) -> bool {
        let trusted = |then: &Generation| if then.legacy.is_empty() { TRUSTED } else { TRUSTED_WITH_LEGACY };
        self.0.as_ref().is_some_and(|(then, at)| Some(then) == now && at.elapsed() < trusted(then))
    }

    /// Runs a check, unless the last one succeeded and the firewall has not changed since its beginning. A check must leave complete
    /// rules untouched, since every change makes all checks run again.
    pub async fn after_change<E>(&mut self, check: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        let before = Generation::read().ok();
        if self.holds(before.as_ref()) {
            return Ok(());
        }
        self.0 = None;
        check.await?;
        // A legacy table that was repaired meanwhile could return to its earlier sizes by the next flush.
        let unchanged = Generation::read().ok().filter(|after| Some(after) == before.as_ref());
        self.0 = unchanged.map(|generation| (generation, Instant::now()));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::iptables;

    fn in_own_namespace(test: impl Future<Output = ()> + Send + 'static) {
        let run = || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
        };
        std::thread::spawn(run).join().unwrap();
    }

    async fn is_checked(checked: &mut Checked, outcome: Result<(), ()>) -> bool {
        let mut has_run = false;
        let check = async {
            has_run = true;
            outcome
        };
        let _ = checked.after_change(check).await;
        has_run
    }

    #[test]
    fn a_check_runs_after_a_failure_and_after_a_change_by_either_kind_of_iptables() {
        in_own_namespace(async {
            let mut checked = Checked::default();
            assert!(is_checked(&mut checked, Err(())).await && is_checked(&mut checked, Ok(())).await);
            let is_loaded = std::path::Path::new("/proc/net/ip_tables_names").exists();
            for program in ["iptables-nft"].into_iter().chain(is_loaded.then_some("iptables-legacy")) {
                for change in [&["-A", "INPUT", "-j", "ACCEPT"][..], &["-F"]] {
                    assert!(iptables::run(program, change).await.unwrap().status.success());
                    assert!(is_checked(&mut checked, Ok(())).await, "{program} {change:?}");
                    iptables::run(program, &["-S"]).await.unwrap();
                    assert!(!is_checked(&mut checked, Ok(())).await, "{program} {change:?}");
                }
            }
            checked.0.as_mut().unwrap().1 -= TRUSTED;
            assert!(is_checked(&mut checked, Ok(())).await);
        });
    }

    #[test]
    fn a_check_holds_for_a_shorter_time_beside_a_legacy_table() {
        let holds = |tables: usize| {
            let generation = || Generation { nftables: 0, legacy: vec![[0; 84]; tables] };
            let then = Instant::now().checked_sub(TRUSTED_WITH_LEGACY).unwrap();
            Checked(Some((generation(), then))).holds(Some(&generation()))
        };
        assert_eq!([holds(0), holds(1)], [true, false]);
    }
}
