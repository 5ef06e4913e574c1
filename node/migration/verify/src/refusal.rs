//! The rules by name, and the error that names one.

/// A rule of the verifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// The container has no capability with which its checkpoint could be anything.
    Privileges,
    /// The directory has only known kinds of images, of bounded size.
    Images,
    /// Each image is framed correctly, and has no unknown, repeated or missing field.
    Format,
    /// The inventory has the present version, and needs no plugin.
    Inventory,
    /// The process tree is bounded, and each of its threads has its images.
    Processes,
    /// All processes share one set of namespaces, whose network and user namespaces the checkpoint does not bring.
    Namespaces,
    /// Threads have no capability, user or group that a fresh container could not get.
    Credentials,
    /// Seccomp filters are well-formed, and named by the fields that Godwit adds the target's filter to.
    Seccomp,
    /// Threads have no priority, and no clock, that needs a capability which the container lacks.
    Scheduling,
    /// Each mount is one that a fresh container has.
    Mounts,
    /// The archive of a tmpfs has only plain files, directories, links and FIFOs inside it.
    Archives,
    /// Each path is normalised, opened without side effects, and in `/proc` and `/sys` on a short list.
    Paths,
    /// No path leads through a symbolic link.
    Links,
    /// Descriptors are of known kinds, and refer to entries that exist.
    Descriptors,
    /// Deleted files are regular files, directories or FIFOs on the container's own file systems.
    DeletedFiles,
    /// Each inotify watch has a path.
    Watches,
    /// Sockets are of kinds, and have options, that the container could create.
    Sockets,
    /// Mappings and pages are sorted, disjoint, and within the container's limits.
    Memory,
    /// System V objects are bounded, and have no huge pages.
    Ipc,
}

/// A checkpoint breaks a rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the verifier's rule `{}` refuses it: {detail}", rule.name())]
pub struct Refusal {
    rule: Rule,
    detail: String,
}

impl Refusal {
    /// The rule that is broken.
    #[must_use]
    pub const fn rule(&self) -> Rule {
        self.rule
    }

    /// Puts a name from the checkpoint, escaped and shortened, before the detail.
    pub(crate) fn of(self, name: &[u8]) -> Self {
        self.rule.broken(format!("{} {}", name[..name.len().min(80)].escape_ascii(), self.detail))
    }
}

impl Rule {
    /// Its name in messages and in the manual.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Privileges => "privileges",
            Self::Images => "images",
            Self::Format => "format",
            Self::Inventory => "inventory",
            Self::Processes => "processes",
            Self::Namespaces => "namespaces",
            Self::Credentials => "credentials",
            Self::Seccomp => "seccomp",
            Self::Scheduling => "scheduling",
            Self::Mounts => "mounts",
            Self::Archives => "archives",
            Self::Paths => "paths",
            Self::Links => "links",
            Self::Descriptors => "descriptors",
            Self::DeletedFiles => "deleted-files",
            Self::Watches => "watches",
            Self::Sockets => "sockets",
            Self::Memory => "memory",
            Self::Ipc => "ipc",
        }
    }

    pub(crate) fn broken(self, detail: impl Into<String>) -> Refusal {
        Refusal { rule: self, detail: detail.into() }
    }

    pub(crate) fn require(self, holds: bool, detail: &str) -> Result<(), Refusal> {
        if holds { Ok(()) } else { Err(self.broken(detail)) }
    }

    /// As [`Self::require`], for a statement about a name from the checkpoint.
    pub(crate) fn require_of(self, holds: bool, name: &[u8], predicate: &str) -> Result<(), Refusal> {
        self.require(holds, predicate).map_err(|refusal| refusal.of(name))
    }
}
