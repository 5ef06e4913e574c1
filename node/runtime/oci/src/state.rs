//! Edits runc's `state.json`, so that the restored init process replaces the holder.
//!
//! The file is runc's private format, not the OCI state that `oci-spec` models, and runc needs every field back. So it
//! is edited as untyped JSON, which preserves unknown fields.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use godwit_os::file::{PendingFile, WriteOptions};
use procfs::process::Process;
use serde_json::{Value, json};

/// The state file in runc's directory for a container.
const RECORD: &str = "state.json";
const FIFO: &str = "exec.fifo";

/// runc's state of a container cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An operation on this file failed.
    #[error("runc's state file {0}")]
    File(PathBuf, #[source] io::Error),
    /// The state file lacks a field that runc 1.1 to 1.3 write.
    #[error("runc's state file {0} has an unsupported format: it has no {1}")]
    Unknown(PathBuf, &'static str),
    /// The restored init process cannot be inspected.
    #[error("process {0}")]
    Process(i32, #[source] procfs::ProcError),
}

/// A new `state.json` that names the restored init process, written beside the current one.
///
/// The file is written before the resume, because a full disk can still cancel the restore then.
#[derive(Debug)]
pub struct Adoption {
    dir: PathBuf,
    pending: PendingFile,
}

impl Adoption {
    /// Writes the new state file for `pid`, which is still frozen.
    ///
    /// # Errors
    /// [`Error`] if the new state cannot be built or written; the current state file is unchanged.
    pub fn prepare(root: &Path, container: &str, pid: i32) -> Result<Self, Error> {
        let dir = root.join(container);
        let path = dir.join(RECORD);
        let at = |error| Error::File(path.clone(), error);
        let mut state = read(&path)?;
        let process =
            Process::new(pid).and_then(|process| process.stat()).map_err(|error| Error::Process(pid, error))?;
        rewrite(&mut state, pid, process.starttime).map_err(|field| Error::Unknown(path.clone(), field))?;
        let pending = PendingFile::create(&path, WriteOptions::ATOMIC.mode(0o600)).map_err(at)?;
        pending.file().write_all(state.to_string().as_bytes()).map_err(at)?;
        Ok(Self { dir, pending })
    }

    /// Renames the new state file into place, so that runc, containerd and Docker see the restored init process.
    ///
    /// # Errors
    /// [`Error::File`] if the rename fails, or `exec.fifo` cannot be removed.
    pub fn take_effect(self) -> Result<(), Error> {
        let path = self.dir.join(RECORD);
        self.pending.commit().map_err(|error| Error::File(path, error.source))?;
        // While `exec.fifo` exists, runc reports the container as created rather than running.
        match fs::remove_file(self.dir.join(FIFO)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::File(self.dir.join(FIFO), error)),
            _ => Ok(()),
        }
    }
}

/// The engine's pid file for a container, staged under a temporary name.
#[derive(Debug)]
pub struct PidFile {
    pending: PendingFile,
}

impl PidFile {
    /// Writes `pid` to a temporary file beside `path`.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn prepare(path: &Path, pid: u32) -> io::Result<Self> {
        let pending = PendingFile::create(path, WriteOptions::ATOMIC)?;
        pending.file().write_all(pid.to_string().as_bytes())?;
        Ok(Self { pending })
    }

    /// Renames the pid file into place. This must be atomic, because the engine reads the file as soon as it exists.
    ///
    /// # Errors
    /// If the rename fails.
    pub fn take_effect(self) -> io::Result<()> {
        self.pending.commit()?;
        Ok(())
    }
}

/// The standard streams that the engine gave a container, as CRIU names them. The init process may have redirected its own since.
///
/// # Errors
/// [`Error::File`] if the state file cannot be read, [`Error::Unknown`] if it does not list three streams.
pub fn stdio(root: &Path, container: &str) -> Result<[String; 3], Error> {
    const FIELD: &str = "external_descriptors";
    let path = root.join(container).join(RECORD);
    serde_json::from_value(read(&path)?[FIELD].clone()).map_err(|_| Error::Unknown(path, FIELD))
}

/// runc's state of a container.
pub(crate) fn of(root: &Path, container: &Path) -> Result<Value, Error> {
    read(&root.join(container).join(RECORD))
}

/// A label in runc's state of a container: one of its annotations, or `bundle`.
pub(crate) fn label<'a>(state: &'a Value, key: &str) -> Option<&'a str> {
    state["config"]["labels"].as_array()?.iter().find_map(|label| label.as_str()?.strip_prefix(key)?.strip_prefix('='))
}

fn read(path: &Path) -> Result<Value, Error> {
    let state = fs::read(path).and_then(|text| Ok(serde_json::from_slice(&text)?));
    state.map_err(|error| Error::File(path.to_owned(), error))
}

fn rewrite(state: &mut Value, pid: i32, started: u64) -> Result<(), &'static str> {
    let mut set = |field: &'static str, value: Value| match state.get_mut(field) {
        Some(known) => {
            *known = value;
            Ok(())
        }
        None => Err(field),
    };
    set("init_process_pid", json!(pid))?;
    set("init_process_start", json!(started))?;
    let paths = state.get_mut("namespace_paths").and_then(Value::as_object_mut).ok_or("namespace_paths")?;
    for path in paths.values_mut() {
        // runc refers to the container's own namespaces as `/proc/INIT_PID/ns/NAME`.
        let name = path.as_str().and_then(|path| path.strip_prefix("/proc/")?.split_once("/ns/")).map(|(_, name)| name);
        if let Some(name) = name.map(ToOwned::to_owned) {
            *path = json!(format!("/proc/{pid}/ns/{name}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state() -> Value {
        json!({
            "id": "4711", "init_process_pid": 7, "init_process_start": 8, "rootless": false,
            "namespace_paths": { "NEWNET": "/proc/7/ns/net", "NEWUSER": "/var/run/ns/user" },
            "external_descriptors": ["/dev/null", "pipe:[1]", "pipe:[2]"],
        })
    }

    #[test]
    fn the_restored_process_takes_the_holders_place() {
        let dir = tempfile::tempdir().expect("a folder");
        let root = dir.path().join("4711");
        fs::create_dir(&root).expect("a folder");
        fs::write(root.join("state.json"), state().to_string()).expect("written");
        fs::write(root.join("exec.fifo"), "").expect("written");
        let me = i32::try_from(std::process::id()).expect("a pid");
        for _ in 0..2 {
            let adoption = Adoption::prepare(dir.path(), "4711", me).expect("prepared, and again");
            adoption.take_effect().expect("adopted, and again");
        }
        let now: Value = serde_json::from_slice(&fs::read(root.join("state.json")).expect("read")).expect("json");
        assert_eq!(now["init_process_pid"], me);
        assert!(now["init_process_start"].as_u64().is_some_and(|start| start > 8));
        assert_eq!(now["namespace_paths"]["NEWNET"], format!("/proc/{me}/ns/net"));
        assert_eq!(now["namespace_paths"]["NEWUSER"], "/var/run/ns/user", "it was given by path");
        assert_eq!((&now["id"], &now["rootless"]), (&json!("4711"), &json!(false)), "all else stays");
        assert_eq!(stdio(dir.path(), "4711").expect("known"), ["/dev/null", "pipe:[1]", "pipe:[2]"]);
        assert!(!root.join("exec.fifo").exists());
    }

    #[test]
    fn a_record_without_three_streams_is_refused_by_name() {
        let root = tempfile::tempdir().expect("a folder");
        fs::create_dir(root.path().join("4711")).expect("a folder");
        for record in [json!({}), json!([]), json!({ "external_descriptors": ["/dev/null"] })] {
            fs::write(root.path().join("4711").join(RECORD), record.to_string()).expect("written");
            assert!(matches!(stdio(root.path(), "4711"), Err(Error::Unknown(_, "external_descriptors"))), "{record}");
        }
    }

    #[test]
    fn a_record_of_another_version_is_left_alone() {
        for field in ["init_process_pid", "init_process_start", "namespace_paths"] {
            let mut state = state();
            state.as_object_mut().expect("a map").remove(field);
            assert_eq!(rewrite(&mut state, 1, 2), Err(field));
        }
    }
}
