//! Recognises the installations of Docker with which a site takes no containers, and says how to change each.

use std::fmt;
use std::path::Path;

use bollard::models::SystemInfo;

/// An installation of Docker that Godwit cannot use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    Snap,
    UsernsRemap,
    Rootless,
}

impl Unfit {
    /// By what the engine says of itself.
    #[must_use]
    pub fn of(engine: &SystemInfo) -> Option<Self> {
        let has = |name: &str| engine.security_options.iter().flatten().any(|it| it.split(',').next() == Some(name));
        // The snap sees its base as the operating system, also if its data directory was moved.
        let is_snap = engine.docker_root_dir.as_ref().is_some_and(|root| root.starts_with("/var/snap/docker/"))
            || engine.operating_system.as_ref().is_some_and(|system| system.starts_with("Ubuntu Core"));
        [(is_snap, Self::Snap), (has("name=rootless"), Self::Rootless), (has("name=userns"), Self::UsernsRemap)]
            .into_iter()
            .find_map(|(is_it, unfit)| is_it.then_some(unfit))
    }

    /// By the files below `root`, for a host whose Docker does not answer.
    #[must_use]
    pub fn installed(root: &Path) -> Option<Self> {
        if root.join("usr/bin/dockerd").exists() && root.join("run/docker.sock").exists() {
            return None;
        }
        if root.join("snap/docker/current").exists() {
            return Some(Self::Snap);
        }
        let mut users = root.join("run/user").read_dir().ok()?.flatten();
        users.any(|user| user.path().join("docker.sock").exists()).then_some(Self::Rootless)
    }

    /// Why no container is created.
    pub(super) fn refusal(self) -> String {
        format!("{self}: godwit doctor says what to do")
    }

    /// What the operator has to do.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::Snap => {
                "change to Docker's package: copy your volumes out of /var/snap/docker/common/var-lib-docker, run \
                 `snap remove docker` and `apt install docker.io`, then `godwit doctor --fix`"
            }
            Self::UsernsRemap => {
                "remove \"userns-remap\" from /etc/docker/daemon.json and restart Docker, which then hides its present \
                 images, containers and volumes; or leave Docker as it is, and set `engine = \"runc\"`"
            }
            Self::Rootless => {
                "start the system's Docker beside it (systemctl enable --now docker), and leave the setting `docker` at its \
                 default; or set `engine = \"runc\"`"
            }
        }
    }
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Snap => "Docker from snap, whose confinement keeps it from running godwit-runtime",
            Self::UsernsRemap => "Docker with userns-remap, whose containers and files cannot move",
            Self::Rootless => "rootless Docker, whose containers cannot join the host's bridge",
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn snap_userns_remap_and_rootless_are_told_from_the_package() {
        let engine = |root: &str, system: &str, option: &str| {
            Unfit::of(&SystemInfo {
                docker_root_dir: Some(root.into()),
                operating_system: Some(system.into()),
                security_options: Some(vec!["name=seccomp,profile=builtin".into(), option.into()]),
                ..SystemInfo::default()
            })
        };
        assert_eq!(engine("/var/lib/docker", "Ubuntu 24.04 LTS", "name=cgroupns"), None);
        assert_eq!(engine("/var/snap/docker/common/var-lib-docker", "Debian", "name=apparmor"), Some(Unfit::Snap));
        assert_eq!(engine("/mnt/docker", "Ubuntu Core 22", "name=apparmor"), Some(Unfit::Snap));
        assert_eq!(engine("/var/lib/docker/165536.165536", "Debian", "name=userns"), Some(Unfit::UsernsRemap));
        assert_eq!(engine("/home/ada/.local/share/docker", "Debian", "name=rootless"), Some(Unfit::Rootless));
    }

    #[test]
    fn a_docker_that_does_not_answer_is_told_by_its_files() {
        let installed = |files: &[&str]| {
            let root = tempfile::tempdir().unwrap();
            for file in files {
                fs::create_dir_all(root.path().join(file)).unwrap();
            }
            Unfit::installed(root.path())
        };
        assert_eq!(installed(&["run/user/1000"]), None);
        assert_eq!(installed(&["snap/docker/current", "run/docker.sock"]), Some(Unfit::Snap));
        assert_eq!(installed(&["usr/bin/dockerd", "run/user/1000/docker.sock"]), Some(Unfit::Rootless));
        assert_eq!(installed(&["usr/bin/dockerd", "run/docker.sock", "run/user/1000/docker.sock"]), None);
    }
}
