//! Makes the runtime of a Pod use the host's programs and libraries, as the site does.
//!
//! k3s, RKE2 and `MicroK8s` start containerd with their own programs first in the `PATH`. CRIU cannot restore a tmpfs with k3s' `tar`,
//! and the site must use the same runc on a container as the runtime that has created it.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The directories that are searched before those of containerd's `PATH`.
pub const HOST_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin";

const LIBRARIES: &str = "LD_LIBRARY_PATH";

/// Executes this program again with the host's directories first, if the call is for a Pod and they are not.
pub(crate) fn prefer(arguments: &[OsString]) {
    let Some(path) = corrected(arguments, &env::var_os("PATH").unwrap_or_default()) else { return };
    if let Ok(program) = env::current_exe() {
        // It returns only while the program is being replaced. The distribution's runc still serves then.
        drop(Command::new(program).args(arguments).env("PATH", path).env_remove(LIBRARIES).exec());
    }
}

fn corrected(arguments: &[OsString], path: &OsStr) -> Option<OsString> {
    // containerd names runc's state directory after its namespace.
    let is_pod = arguments.windows(2).any(|pair| pair[0] == "--root" && Path::new(&pair[1]).ends_with("k8s.io"));
    let is_right = path.as_encoded_bytes().starts_with(HOST_PATH.as_bytes());
    let rest = if path.is_empty() { OsStr::new("/bin") } else { path };
    (is_pod && !is_right).then(|| [OsStr::new(HOST_PATH), rest].join(OsStr::new(":")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pods_path_is_corrected_and_only_once() {
        let call = |root: &str| ["--root", root, "create", "7"].map(OsString::from);
        let (pod, bundled) = (call("/run/containerd/runc/k8s.io"), OsStr::new("/srv/k3s/bin:/usr/bin"));
        let path = corrected(&pod, bundled).unwrap();
        assert_eq!(path, OsString::from(format!("{HOST_PATH}:/srv/k3s/bin:/usr/bin")));
        assert_eq!(corrected(&pod, &path), None);
        assert_eq!(corrected(&call("/run/docker/runtime-runc/moby"), bundled), None);
    }
}
