//! The variables and files that a Pod's home has resolved for one container, and that travel in its specification.
//!
//! The Pod has no address while its home resolves them, so the site that starts the container expands `$(NAME)`.
//!
//! Invariant: no value appears in an error or in `Debug`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;

use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};

/// The most bytes of one container's names and values: twice the largest ConfigMap. In Base64 they fit a specification.
const BYTES_MAX: usize = 2 << 20;

/// The most files of one container. A site writes them at each start.
const FILES_MAX: usize = 1024;

const MOUNTS_MAX: usize = 128;

const PATH_MAX: usize = 512;

/// The resolved values of one container.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PodData {
    /// Its variables, of which a later one replaces an earlier one.
    pub env: Vec<Variable>,
    /// Its read-only mounts, by their paths in the container.
    pub mounts: BTreeMap<String, DataMount>,
    /// The group of all files.
    pub group: u32,
    /// The modification time of all files, in seconds since 1970.
    pub modified_s: u32,
}

/// The content of a read-only mount.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataMount {
    /// One file, chosen by a `subPath`.
    File(DataFile),
    /// Files by their relative paths.
    Directory(BTreeMap<String, DataFile>),
}

/// A file of a [`DataMount`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataFile {
    /// Its content.
    pub content: ByteString,
    /// Its permission bits.
    pub mode: u32,
}

impl fmt::Debug for PodData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PodData").field("mounts", &self.mounts.keys()).finish_non_exhaustive()
    }
}

impl DataMount {
    /// Its files, each with its path below the mount.
    fn files(&self) -> Vec<(Option<&str>, &DataFile)> {
        match self {
            Self::File(file) => vec![(None, file)],
            Self::Directory(files) => files.iter().map(|(path, file)| (Some(path.as_str()), file)).collect(),
        }
    }
}

impl PodData {
    /// Checks data that may come from any site.
    ///
    /// # Errors
    /// Names the first path or variable that is wrong, or the bound that is exceeded.
    pub fn check(&self) -> Result<(), String> {
        self.check_mounts()?;
        // The longest addresses.
        self.environment(Ipv4Addr::BROADCAST, Ipv4Addr::BROADCAST).map(drop)
    }

    /// Checks the paths, the number and the size of its files.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn check_mounts(&self) -> Result<(), String> {
        let (mut count, mut bytes) = (0, self.env.iter().map(Variable::size).sum::<usize>());
        for (at, mount) in &self.mounts {
            let is_kernels = matches!(at.split('/').nth(1), Some("proc" | "sys" | "dev"));
            if !at.strip_prefix('/').is_some_and(is_below) || is_kernels || at.contains([':', ']', '\n']) {
                return Err(format!("`{at:.80}`: expected an absolute mountPath outside of /proc, /sys and /dev"));
            }
            for (path, file) in mount.files() {
                if !path.is_none_or(is_below) || file.mode > 0o777 {
                    return Err(format!("a file of {at} has a path outside of it, or more than permission bits"));
                }
                // Each directory on its path counts too.
                count += path.unwrap_or_default().split('/').count();
                bytes += path.map_or(0, str::len) + file.content.0.len();
            }
        }
        if self.mounts.len() > MOUNTS_MAX || count > FILES_MAX {
            return Err(format!(
                "a container may have {MOUNTS_MAX} mounts of ConfigMaps and Secrets, with {FILES_MAX} files and directories"
            ));
        }
        check_size(bytes)
    }
}

/// Bounds the bytes of one container's names and values.
///
/// # Errors
/// If they are too many to travel.
pub fn check_size(bytes: usize) -> Result<(), String> {
    if bytes > BYTES_MAX {
        return Err(format!(
            "at most {} MiB of a container's variables, ConfigMaps and Secrets can travel: put large files into the image",
            BYTES_MAX >> 20
        ));
    }
    Ok(())
}

/// Whether a relative path stays below its directory, and is spelled in the shortest way.
fn is_below(path: &str) -> bool {
    path.len() <= PATH_MAX && !path.contains('\0') && path.split('/').all(|part| !["", ".", ".."].contains(&part))
}

/// Linux starts no program with a longer argument or variable.
const STRING_MAX: usize = 128 << 10;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Variable(pub String, pub VariableValue);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VariableValue {
    Literal(String),
    /// A text that may name earlier variables.
    Pattern(String),
    PodAddress,
    HostAddress,
}

impl Variable {
    pub fn size(&self) -> usize {
        match &self.1 {
            VariableValue::Literal(text) | VariableValue::Pattern(text) => self.0.len() + text.len(),
            VariableValue::PodAddress | VariableValue::HostAddress => self.0.len(),
        }
    }
}

/// Replaces `$(NAME)` with a variable's value, and `$$` with `$`. An unknown name stays as it is.
///
/// # Errors
/// If the result is too long for an argument.
pub fn expand(text: &str, variables: &BTreeMap<String, String>) -> Result<String, String> {
    let (mut expanded, mut rest) = (String::new(), text);
    // Past the last `)` nothing is searched for, which keeps the work linear.
    let unclosed = text.rsplit(')').next().map_or(0, str::len);
    while let Some(at) = rest.find('$').filter(|_| expanded.len() < STRING_MAX) {
        expanded += &rest[..at];
        rest = &rest[at..];
        let reference = rest.strip_prefix("$(").filter(|it| it.len() > unclosed).and_then(|it| it.split_once(')'));
        let (replacement, after) = match reference {
            Some((name, after)) => (variables.get(name).map_or(&rest[..name.len() + 3], String::as_str), after),
            None => ("$", rest.strip_prefix("$$").unwrap_or(&rest[1..])),
        };
        expanded += replacement;
        rest = after;
    }
    if expanded.len() + rest.len() >= STRING_MAX {
        return Err(format!("an argument or variable expands to more than {} KiB", STRING_MAX >> 10));
    }
    Ok(expanded + rest)
}

impl PodData {
    /// The container's variables, in a Pod and on a host with these addresses.
    ///
    /// # Errors
    /// Names the first variable that no process can have.
    pub fn environment(&self, pod: Ipv4Addr, host: Ipv4Addr) -> Result<BTreeMap<String, String>, String> {
        let (mut all, mut bytes) = (BTreeMap::new(), 0);
        for Variable(name, value) in &self.env {
            let value = match value {
                VariableValue::Literal(text) => text.clone(),
                VariableValue::Pattern(text) => expand(text, &all).map_err(|why| format!("{name:.80}: {why}"))?,
                VariableValue::PodAddress => pod.to_string(),
                VariableValue::HostAddress => host.to_string(),
            };
            if name.is_empty() || name.contains(['=', '\0']) {
                return Err(format!("`{name:.80}` is no name of a variable"));
            }
            if value.contains('\0') || value.len() >= STRING_MAX {
                let most = STRING_MAX >> 10;
                return Err(format!("the variable {name:.80} has a NUL or more than {most} KiB: mount it as a file"));
            }
            bytes += name.len() + value.len();
            check_size(bytes)?;
            all.insert(name.clone(), value);
        }
        Ok(all)
    }
}
