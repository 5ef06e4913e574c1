//! Names the rare settings of processes, files and sockets that a move would drop.

use std::collections::BTreeSet;
use std::fs;
use std::os::fd::{AsFd, OwnedFd};

use libc::{IPPROTO_IP, IPPROTO_IPV6, SOL_SOCKET, c_int};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::NEEDS_PATCHES;
use crate::criu::Tree;
use crate::dirty::target::status_line;
use crate::inventory::connections::has_queued_errors;
use crate::inventory::descriptors::{self, Descriptor, field};
use crate::inventory::{Obstacle, ObstacleKind, Remedy, Terms, sockets, timerfd};

const TURN_OFF: Remedy<'static> = Remedy(ObstacleKind::Container, "turn that feature off, or use `migrate --force`");

/// The options that no repair sets, because they can need a capability.
const PRIVILEGED: [(&str, c_int, c_int); 6] = [
    ("IP_TRANSPARENT", IPPROTO_IP, libc::IP_TRANSPARENT),
    ("IPV6_TRANSPARENT", IPPROTO_IPV6, libc::IPV6_TRANSPARENT),
    ("IP_OPTIONS", IPPROTO_IP, libc::IP_OPTIONS),
    ("IPV6_HOPOPTS", IPPROTO_IPV6, libc::IPV6_HOPOPTS),
    ("IPV6_RTHDR", IPPROTO_IPV6, libc::IPV6_RTHDR),
    ("IPV6_DSTOPTS", IPPROTO_IPV6, libc::IPV6_DSTOPTS),
];

pub(super) fn losses(tree: &Tree, terms: Terms) -> Vec<Obstacle> {
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    for (pid, process) in tree.processes() {
        found.extend(in_process(pid, terms));
        for one in descriptors::open_in(pid, process) {
            if !one.is_socket() {
                found.extend(in_file(&one, terms));
            } else if seen.insert(one.target.clone()) {
                found.extend(one.duplicate().ok().and_then(|socket| in_socket(pid, &socket, terms)));
            }
        }
    }
    found
}

fn in_process(pid: u32, terms: Terms) -> Option<Obstacle> {
    let read = |file: &str| fs::read(format!("/proc/{pid}/{file}")).ok();
    if !terms.has_patches() && read("personality")? != b"00000000\n" {
        return Some(Obstacle::of(pid, "would lose its personality(2)", NEEDS_PATCHES));
    }
    let is_on_fault = |line: &str| line.starts_with("VmFlags:") && line.contains(" lf");
    let has_locks = !status_line(&read("status")?, "VmLck:")?.trim_start().starts_with('0');
    (has_locks && String::from_utf8_lossy(&read("smaps")?).lines().any(is_on_fault))
        .then(|| Obstacle::of(pid, "locks memory on fault, and would get all of it at once", TURN_OFF))
}

fn in_file(file: &Descriptor<'_>, terms: Terms) -> Option<Obstacle> {
    let (info, loss) = (file.info(), |object: &str, remedy| Some(Obstacle::of(file.pid, object, remedy)));
    if descriptors::has_write_lease(&info) {
        return loss(&format!("has a write lease on {}, which copying would break", file.target), TURN_OFF);
    }
    if file.target.starts_with("/memfd:") {
        let mut names = [0; 1024];
        let length = rustix::fs::listxattr(file.path(), &mut names).ok()?;
        names[..length].split(|byte| *byte == 0).find(|name| name.starts_with(b"user."))?;
        return loss("has a memfd with xattrs", TURN_OFF);
    }
    if terms.has_patches() {
        return None;
    }
    if timerfd::flags(&info).contains(rustix::time::TimerfdTimerFlags::ABSTIME) {
        return loss("has an absolute timerfd, which would fire early", NEEDS_PATCHES);
    }
    u32::from_str_radix(field(&info, "eventfd-count")?, 16).err()?;
    loss("has an eventfd whose count would be cut to 32 bits", NEEDS_PATCHES)
}

fn in_socket(pid: u32, socket: &OwnedFd, terms: Terms) -> Option<Obstacle> {
    if has_queued_errors(socket) {
        let remedy = "have it read them, or use `migrate --force`";
        return Some(Obstacle::of(pid, "has unread errors in the queue of IP_RECVERR", remedy).passing());
    }
    let loss = |object: &str, remedy| Some(Obstacle::of(pid, object, remedy));
    let number = |level, option| {
        let mut value = [0; size_of::<c_int>()];
        sockets::get(socket.as_fd(), level, option, &mut value).map_or(0, |_| c_int::from_ne_bytes(value))
    };
    let kind = number(SOL_SOCKET, libc::SO_TYPE);
    if kind == libc::SOCK_STREAM && has_urgent_data(socket) {
        return loss("has unread urgent data", Remedy::from("have it read them, or use `migrate --force`"))
            .map(Obstacle::passing);
    }
    let name = std::net::SocketAddr::try_from(rustix::net::getsockname(socket).ok()?).ok()?;
    if let Some((name, ..)) = PRIVILEGED.iter().find(|(_, level, option)| number(*level, *option) != 0) {
        return loss(&format!("has a socket with {name}"), TURN_OFF);
    }
    if number(SOL_SOCKET, libc::SO_TXTIME) > libc::CLOCK_MONOTONIC {
        return loss("has a socket with SO_TXTIME on another clock than the monotonic one", TURN_OFF);
    }
    let is_icmp = [libc::IPPROTO_ICMP, libc::IPPROTO_ICMPV6].contains(&number(SOL_SOCKET, libc::SO_PROTOCOL));
    // The kernel hides a peer whose port is 0, but only a connected socket has a path MTU.
    let has_route = || number(IPPROTO_IP, libc::IP_MTU) != 0 || number(IPPROTO_IPV6, libc::IPV6_MTU) != 0;
    if (is_icmp || kind == libc::SOCK_RAW) && has_route() && rustix::net::getpeername(socket).is_err() {
        return loss(
            "has a connected raw or ping socket",
            Remedy::from("have it use sendto(2), or use `migrate --force`"),
        );
    }
    (is_icmp && !name.ip().is_unspecified() && !terms.has_patches())
        .then(|| Obstacle::of(pid, "has an ICMP socket that would lose its address", NEEDS_PATCHES))
}

/// With `SO_SELECT_ERR_QUEUE` an error raises `POLLPRI` too.
fn has_urgent_data(socket: &OwnedFd) -> bool {
    let mut polled = [PollFd::new(socket, PollFlags::PRI)];
    poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents() & (PollFlags::PRI | PollFlags::ERR) == PollFlags::PRI
}

#[cfg(test)]
mod tests {
    use super::super::fifos::tests::counts;

    #[test]
    fn a_setting_is_named_unless_the_terms_keep_it() {
        let libc = "import ctypes; c = ctypes.CDLL(None)";
        for (script, wanted) in [
            ("s = socket(); u = socket(type=SOCK_DGRAM); e = eventfd(7); m = memfd_create('m')", [0, 0]),
            ("c.timerfd_settime(c.timerfd_create(1, 0), 0, bytes(32), None)", [0, 0]),
            ("c.timerfd_settime(c.timerfd_create(1, 0), 1, bytes(32), None)", [1, 0]),
            ("eventfd_write(eventfd(0), 1 << 32)", [1, 0]),
            ("c.personality(0x20000)", [1, 0]),
            ("s = socket(); s.setsockopt(SOL_SOCKET, 44, 1)", [0, 0]),
            ("s = socket(); s.setsockopt(IPPROTO_IP, IP_OPTIONS, bytes([1] * 4))", [1, 1]),
        ] {
            assert_eq!(counts(&format!("{libc}; {script}"), super::losses), wanted, "{script}");
        }
    }
}
