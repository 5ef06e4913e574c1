//! The paths and services of the Kubernetes distributions, and the choice of this machine's.

use std::path::{Path, PathBuf};

/// The file with which kubeadm starts a kubelet.
const KUBEADM: &str = "/etc/kubernetes/kubelet.conf";

/// The layout of a node.
#[derive(Debug, PartialEq, Eq)]
pub struct Distribution {
    pub name: &'static str,
    /// containerd's socket.
    pub socket: &'static str,
    /// The file that containerd reads.
    pub config: &'static str,
    pub source: ConfigSource,
    /// The directory of `containerd` and `ctr`; empty for the `PATH`.
    programs: &'static str,
    /// The systemd units of which one runs containerd.
    pub units: &'static [&'static str],
    /// The administrator's kubeconfig on a node of the control plane.
    pub admin: &'static str,
}

/// The origin of containerd's configuration. A distribution with a template overwrites the configuration at each start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigSource {
    /// The operator edits the file itself.
    File,
    /// An optional Go template beside it, named by the configuration's version.
    RancherTemplate,
    /// `containerd-template.toml` beside it.
    SnapTemplate,
}

/// kubeadm, and every other installer that uses the machine's own containerd.
pub const STANDARD: Distribution = Distribution {
    name: "standard",
    socket: "/run/containerd/containerd.sock",
    config: "/etc/containerd/config.toml",
    source: ConfigSource::File,
    programs: "",
    units: &["containerd"],
    admin: "/etc/kubernetes/admin.conf",
};

/// The distributions that bring their own containerd. Docker's may run beside it.
pub static BUNDLED: [Distribution; 3] = [
    Distribution {
        name: "k3s",
        socket: "/run/k3s/containerd/containerd.sock",
        config: "/var/lib/rancher/k3s/agent/etc/containerd/config.toml",
        source: ConfigSource::RancherTemplate,
        programs: "/var/lib/rancher/k3s/data/current/bin",
        units: &["k3s", "k3s-agent"],
        admin: "/etc/rancher/k3s/k3s.yaml",
    },
    Distribution {
        name: "RKE2",
        socket: "/run/k3s/containerd/containerd.sock",
        config: "/var/lib/rancher/rke2/agent/etc/containerd/config.toml",
        source: ConfigSource::RancherTemplate,
        programs: "/var/lib/rancher/rke2/bin",
        units: &["rke2-server", "rke2-agent"],
        admin: "/etc/rancher/rke2/rke2.yaml",
    },
    Distribution {
        name: "MicroK8s",
        socket: "/var/snap/microk8s/common/run/containerd.sock",
        config: "/var/snap/microk8s/current/args/containerd.toml",
        source: ConfigSource::SnapTemplate,
        programs: "/snap/microk8s/current/bin",
        units: &["snap.microk8s.daemon-containerd"],
        admin: "/var/snap/microk8s/current/credentials/client.config",
    },
];

impl Distribution {
    /// The one with this socket. Without a socket: one that runs, or else one that is installed, as early in a boot.
    pub fn find(socket: Option<&Path>) -> &'static Self {
        Self::choose(socket, |path| Path::new(path).exists())
    }

    fn choose(socket: Option<&Path>, exists: impl Fn(&str) -> bool) -> &'static Self {
        let listens = |one: &&Self| socket.map_or_else(|| exists(one.socket), |socket| socket == Path::new(one.socket));
        let is_installed = |one: &&Self| exists(one.config);
        let running = BUNDLED.iter().filter(listens).find(is_installed).or_else(|| BUNDLED.iter().find(listens));
        let stopped = || BUNDLED.iter().find(is_installed).filter(|_| socket.is_none() && !exists(KUBEADM));
        running.or_else(stopped).unwrap_or(&STANDARD)
    }

    pub(super) fn is_bundled(&self) -> bool {
        self.source != ConfigSource::File
    }

    pub(super) fn program(&self, name: &str) -> PathBuf {
        Path::new(self.programs).join(name)
    }

    /// The file that an operator edits, for a configuration of this version.
    pub(super) fn editable(&self, version: i64) -> PathBuf {
        let beside = |name: &str| Path::new(self.config).with_file_name(name);
        let [old, new] = ["config.toml.tmpl", "config-v3.toml.tmpl"].map(beside);
        match self.source {
            ConfigSource::File => self.config.into(),
            ConfigSource::SnapTemplate => beside("containerd-template.toml"),
            ConfigSource::RancherTemplate if version >= 3 && (new.exists() || !old.exists()) => new,
            ConfigSource::RancherTemplate => old,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The choice on a machine that has these files beside Docker's containerd.
    fn chosen(socket: Option<&str>, files: &[&str]) -> &'static Distribution {
        let all = [files, &[STANDARD.socket, STANDARD.config]].concat();
        Distribution::choose(socket.map(Path::new), |path| all.contains(&path))
    }

    #[test]
    fn a_distribution_wins_against_dockers_containerd_and_against_one_that_does_not_run() {
        for one in &BUNDLED {
            assert_eq!(chosen(None, &[one.socket, one.config]), one);
            assert_eq!(chosen(None, &[one.config]), one);
            assert_eq!(chosen(Some(one.socket), &[one.config]), one);
            assert_eq!(chosen(Some(STANDARD.socket), &[one.socket, one.config]), &STANDARD);
            assert_eq!(chosen(None, &[one.config, KUBEADM]), &STANDARD);
        }
        let [k3s, _, microk8s] = &BUNDLED;
        assert_eq!(chosen(None, &[k3s.config, microk8s.config, microk8s.socket]), microk8s);
        assert_eq!(chosen(None, &[k3s.socket]), k3s, "with another data directory");
        assert_eq!(chosen(None, &[]).program("ctr"), Path::new("ctr"));
    }
}
