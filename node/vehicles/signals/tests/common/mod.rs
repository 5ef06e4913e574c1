//! Reads a trace from a temporary file.

use godwit_signals::trace;
use tempfile::NamedTempFile;

pub fn file(bytes: impl AsRef<[u8]>) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    file
}

/// The trace as plain lines and then its warnings, or the error.
pub fn read(bytes: impl AsRef<[u8]>, select: Option<&str>) -> String {
    match trace::load_tolerant(file(bytes).path(), select) {
        Ok(recording) => {
            let entries = recording.entries.iter().map(ToString::to_string);
            entries.chain(recording.warnings.iter().map(ToString::to_string)).collect::<Vec<_>>().join("\n")
        }
        Err(error) => error.to_string(),
    }
}
