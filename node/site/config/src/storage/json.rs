//! Small JSON files that are replaced as a whole.

use std::io;
use std::path::Path;

use godwit_os::file::WriteOptions;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A file's value; none if the file is absent.
pub fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces a file. After a crash it holds the old value or the new one.
pub fn write(path: &Path, value: &impl Serialize) -> io::Result<()> {
    godwit_os::file::write(path, serde_json::to_vec(value)?, WriteOptions::DURABLE)
}

/// Replaces a file, or removes it if there is no value. A file that does not exist cannot be damaged.
pub fn write_or_remove(path: &Path, value: Option<&impl Serialize>) -> io::Result<()> {
    value.map_or_else(|| godwit_os::file::remove(path), |value| write(path, value))
}
