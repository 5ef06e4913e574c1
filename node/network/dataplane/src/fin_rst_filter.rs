//! Drops FIN and RST from a restored container that has not resumed, so that killing it does not close connections that continue at
//! the source.
//!
//! Connections are live again in the last milliseconds of a restore. If the processes were killed just then, the kernel would close
//! them and notify the peers. The rule drops FIN and RST while the route to their sender does not lead to the bridge. A container
//! that does resume retransmits them.

use super::firewall::{Table, hook};
use super::interface::BRIDGE;

/// The rule precedes conntrack, which would remember the end of a connection. Not every kernel has it (`NFT_FIB_INET`).
pub(crate) fn table() -> Table {
    let body = format!(
        "chain drop-fin-and-rst {{\n{}\niifname {BRIDGE} tcp flags & (fin | rst) != 0 fib saddr . iif oif missing drop\n}}\n",
        hook::UNTRACKED
    );
    Table::new("inet godwit-unresumed", body)
        .optional("killing a restored container before it resumes closes its connections")
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read};
    use std::net::{SocketAddr, TcpListener, TcpStream};
    use std::time::Duration;

    use godwit_protocol::Address;

    use crate::testing::{Namespace, RANGE, connect, inside};
    use crate::{NextHop, Routes};

    /// A client, a site between, a container on the site's bridge. As root: in network namespaces of its own.
    #[test]
    fn a_client_does_not_notice_the_end_of_a_copy_that_never_ran() {
        // This thread becomes the site.
        let site = std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            let ((client, ..), (container, ..)) = (Namespace::with_socket(), Namespace::with_socket());
            connect(&client, &container);
            let to: SocketAddr = "10.50.0.2:7777".parse().expect("an address");
            let listener = inside(&container, move || TcpListener::bind(to).expect("it has the address"));
            let listener = listener.join().expect("listens");
            let reach = || {
                let reached =
                    inside(&client, move || TcpStream::connect(to).expect("a way")).join().expect("connected");
                (reached, listener.accept().expect("accepted").0)
            };
            let hear = |client: &mut TcpStream, timeout_ms| {
                client.set_read_timeout(Some(Duration::from_millis(timeout_ms))).expect("set");
                client.read(&mut [0]).map_err(|error| error.kind())
            };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let routes = Routes::open(RANGE).expect("netlink");
                routes.firewall().open("godwit-unresumed", |_| ()).await.expect("nftables is there");
                let address = Address("10.50.0.2".parse().expect("an address"));
                let ((mut first, ended), (mut second, ends)) = (reach(), reach());
                routes.set(address, NextHop::Nowhere).await.expect("held");
                drop(ended);
                assert_eq!(hear(&mut first, 500), Err(ErrorKind::WouldBlock), "its container goes on elsewhere");
                routes.set(address, NextHop::Here).await.expect("released");
                drop(ends);
                assert_eq!(hear(&mut second, 10_000), Ok(0), "who runs may end a connection");
                assert_eq!(hear(&mut first, 10_000), Ok(0), "and says so again");
            });
        });
        site.join().expect("as promised");
    }
}
