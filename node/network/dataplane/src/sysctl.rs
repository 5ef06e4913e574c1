//! Sets kernel parameters in `/proc/sys`.

use std::path::Path;

use crate::Error;

/// Sets a kernel parameter unless it is set; in a container they may be read-only and yet right.
pub fn set(name: &str, value: &str) -> Result<(), Error> {
    let path = Path::new("/proc/sys").join(name);
    if std::fs::read_to_string(&path).is_ok_and(|found| found.trim() == value) {
        return Ok(());
    }
    std::fs::write(&path, value).map_err(|e| Error::Network(format!("set {name} to {value}: {e}")))
}

/// Containers that are made from now on have a table of connections of their own, as large as a machine with 8 GB has one. What
/// looks for all connections of a container, as a move does several times, looks into every bucket: with the table of the host,
/// which is theirs otherwise, 10 ms each on a large one.
pub(super) fn enable_per_netns_tcp_table() -> Result<(), Error> {
    let name = "net/ipv4/tcp_child_ehash_entries";
    let found = std::fs::read_to_string(Path::new("/proc/sys").join(name)).unwrap_or_default();
    // Kernels before 6.1 have no such parameter, and an operator may have chosen.
    if found.trim() == "0" { set(name, "65536") } else { Ok(()) }
}
