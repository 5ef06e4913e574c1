//! The directory from which a target prepares a container: its `spec.json`, and the names of its standard streams.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use godwit_checkpoint::inventory::Terms;
use godwit_protocol::ContainerId;
use godwit_protocol::container::Image;
use serde::{Deserialize, Serialize};

use super::checkpoint_dir::JSON_MAX;
use crate::disk::{read_at_most, write_json};
use crate::spec::MAX_FILE;
use crate::{BadSpec, Error, ErrorKind, Spec};

/// The file in the directory that travels.
const FILE: &str = "spec.json";

impl Spec {
    /// Writes `spec.json`, readable by its owner alone: environments hold secrets.
    pub(super) fn write(&self, dir: &Path) -> Result<(), ErrorKind> {
        let path = dir.join(FILE);
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let json = self.to_json()?;
        let write = |mut file: File| file.write_all(json.as_bytes()).and_then(|()| file.sync_all());
        options.open(&path).and_then(write).map_err(ErrorKind::io("write", &path))
    }

    /// Changes the image in a container's `spec.json`.
    pub fn replace_image(dir: &Path, container: ContainerId, image: Image) -> Result<(), Error> {
        let replaced = Self::read(dir, container).and_then(|spec| Self { image, ..spec }.write(dir));
        replaced.map_err(|cause| Error { operation: "prepare", container: Some(container), cause })
    }

    /// The specification in a directory, if it is valid.
    pub fn peek(dir: &Path, container: ContainerId) -> Option<Self> {
        Self::read(dir, container).ok()
    }

    /// Reads the `spec.json` of a container.
    pub(super) fn read(dir: &Path, container: ContainerId) -> Result<Self, ErrorKind> {
        let path = dir.join(FILE);
        let file = File::open(&path).map_err(ErrorKind::io("open", &path))?;
        let mut json = String::new();
        file.take(MAX_FILE + 1).read_to_string(&mut json).map_err(ErrorKind::io("read", &path))?;
        if json.len() as u64 > MAX_FILE {
            return Err(BadSpec::TooLong.into());
        }
        let spec = Self::from_json(&json)?;
        if spec.deploy.container != container {
            return Err(BadSpec::WrongContainer { expected: container, found: spec.deploy.container }.into());
        }
        Ok(spec)
    }
}

/// The container's streams at the source, in the directory that it is prepared from.
const STDIO: &str = "stdio.json";

/// The names of a container's standard streams, as CRIU has them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Stdio {
    Plain([String; 3]),
    /// Only stored checkpoints have this form.
    WithDatabases {
        streams: [String; 3],
    },
    /// The form that a source writes for a running container.
    WithRepairs {
        repaired_streams: [String; 3],
    },
}

impl Stdio {
    pub const fn new(repaired_streams: [String; 3]) -> Self {
        Self::WithRepairs { repaired_streams }
    }

    pub fn streams(self) -> [String; 3] {
        let (Self::Plain(streams) | Self::WithDatabases { streams } | Self::WithRepairs { repaired_streams: streams }) =
            self;
        streams
    }
}

/// Writes what a target must know of the streams of a container that runs here.
pub(super) fn write_stdio(dir: &Path, stdio: &Stdio) -> Result<(), ErrorKind> {
    write_json(&dir.join(STDIO), stdio)
}

/// Reads what [`write_stdio`] wrote at the source.
pub(super) fn read_stdio(dir: &Path) -> Result<[String; 3], ErrorKind> {
    let path = dir.join(STDIO);
    let stdio = read_at_most(&path, JSON_MAX).map_err(ErrorKind::io("read", &path))?;
    serde_json::from_slice(&stdio).map(Stdio::streams).map_err(|e| ErrorKind::io("read", &path)(e.into()))
}

const TERMS: &str = "terms.json";

/// Writes the terms of a handoff, before its container is described.
pub fn write_terms(dir: &Path, terms: Terms) -> Result<(), ErrorKind> {
    write_json(&dir.join(TERMS), &terms)
}

/// The terms of a handoff. A stored checkpoint without any holds whatever CRIU could dump.
pub fn read_terms(dir: &Path) -> Result<Terms, ErrorKind> {
    let path = dir.join(TERMS);
    match read_at_most(&path, JSON_MAX).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Terms::new(0, 0).forced(true)),
        read => read.map_err(ErrorKind::io("read", &path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::tests::spec;

    #[test]
    fn a_specification_is_read_back_from_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        spec().write(directory.path()).unwrap();
        assert_eq!(Spec::read(directory.path(), ContainerId([7; 16])).unwrap(), spec());
        let other = Spec::read(directory.path(), ContainerId([8; 16]));
        assert!(matches!(other, Err(ErrorKind::Spec(BadSpec::WrongContainer { .. }))));
    }
}
