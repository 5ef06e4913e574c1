//! Finds the modules of sock_diag(7) that the kernel lacks, and the sockets that CRIU cannot dump without them.

use std::path::Path;
use std::sync::LazyLock;

use godwit_protocol::machine::SocketKinds;
use nix::libc;
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

/// Each kind with its address family and protocol, and the kernel's names for its sockets.
const KINDS: [(SocketKinds, i32, i32, &[&str]); 4] = [
    (SocketKinds::UNIX, libc::AF_UNIX, 0, &["UNIX", "UNIX-STREAM"]),
    (SocketKinds::UDP, libc::AF_INET, libc::IPPROTO_UDP, &["UDP", "UDPv6"]),
    (SocketKinds::PACKET, libc::AF_PACKET, 0, &["PACKET"]),
    (SocketKinds::NETLINK, libc::AF_NETLINK, libc::NETLINK_ROUTE, &["NETLINK"]),
];

/// The remedy for a missing module.
pub(crate) const BUILD_MODULES: &str = "build the modules with /usr/lib/godwit/diag-modules, and restart godwit";

/// The kinds whose modules the kernel lacks. Asking for one loads it.
pub(crate) fn missing_diag() -> SocketKinds {
    static MISSING: LazyLock<SocketKinds> = LazyLock::new(|| {
        let missing =
            KINDS.iter().filter(|(_, family, protocol, _)| list_error(*family, *protocol) == Some(libc::ENOENT));
        missing.fold(SocketKinds::default(), |all, (kind, ..)| all.union(*kind))
    });
    *MISSING
}

/// The error with which the kernel answers a request to list the sockets of a family and protocol, in none of their states.
fn list_error(family: i32, protocol: i32) -> Option<i32> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    /// A netlink header, and the longest request, `inet_diag_req_v2`. All requests begin with the family and the protocol.
    const LENGTH: u8 = 16 + 56;

    let kernel = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG));
    let (kernel, mut request) = (kernel.ok()?, [0; LENGTH as usize]);
    let flags = u16::try_from(libc::NLM_F_REQUEST | libc::NLM_F_DUMP).ok()?;
    request[..4].copy_from_slice(&u32::from(LENGTH).to_ne_bytes());
    request[4..8].copy_from_slice([SOCK_DIAG_BY_FAMILY, flags].map(u16::to_ne_bytes).as_flattened());
    (request[16], request[17]) = (family.try_into().ok()?, protocol.try_into().ok()?);
    rustix::io::write(&kernel, &request).ok()?;
    let mut answer = [0; 20];
    rustix::io::read(&kernel, &mut answer[..]).ok()?;
    // The message that ends a listing has an error number too.
    let is_end = [libc::NLMSG_ERROR, libc::NLMSG_DONE].contains(&u16::from_ne_bytes([answer[4], answer[5]]).into());
    is_end.then(|| i32::from_ne_bytes(answer.as_chunks().0[4]).wrapping_neg())
}

/// The kind of the socket behind a descriptor's path in `/proc`; empty for any other descriptor.
pub(crate) fn kind_of(descriptor: &Path) -> SocketKinds {
    let mut name = [0; 32];
    let is_socket = descriptor.read_link().is_ok_and(|target| target.to_string_lossy().starts_with("socket:"));
    let length = is_socket.then(|| rustix::fs::getxattr(descriptor, "system.sockprotoname", &mut name).ok());
    let name = String::from_utf8_lossy(&name[..length.flatten().unwrap_or(0)]);
    let kind = KINDS.iter().find(|(.., names)| names.contains(&name.trim_end_matches('\0')));
    kind.map(|(kind, ..)| *kind).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn the_kernel_says_which_protocols_it_cannot_list() {
        assert_eq!(list_error(libc::AF_INET, libc::IPPROTO_TCP), Some(0));
        assert_eq!(list_error(libc::AF_INET, libc::IPPROTO_GRE), Some(libc::ENOENT));
        assert_eq!(list_error(libc::AF_APPLETALK, 0), Some(libc::ENOENT));
    }

    #[test]
    fn only_sockets_with_a_module_of_their_own_have_a_kind() {
        let kind = |socket: &dyn AsRawFd| kind_of(Path::new(&format!("/proc/self/fd/{}", socket.as_raw_fd())));
        assert_eq!(kind(&UnixStream::pair().unwrap().0), SocketKinds::UNIX);
        assert_eq!(kind(&UdpSocket::bind("127.0.0.1:0").unwrap()), SocketKinds::UDP);
        assert_eq!(kind(&TcpListener::bind("127.0.0.1:0").unwrap()), SocketKinds::default());
    }
}
