//! Keeps a container's secrets out of its label, which Docker passes to every listing, event and metrics collector.
//!
//! A specification without environment, commands and files is the label itself, as every specification was in earlier releases.
//! Any other is a file in Docker's directory of the container, which Docker removes with it, and the label has a redacted copy.
//! A label cannot change, so a container whose limits were updated has the file too.

use std::fs;
use std::path::{Path, PathBuf};

use godwit_os::file::WriteOptions;

use crate::{ErrorKind, Spec, State};

/// Begins a redacted label. It is no JSON, so no release takes the rest for the whole specification.
const REDACTED: &str = "redacted:";

fn file(root: &Path, id: &str) -> PathBuf {
    root.join("containers").join(id).join("godwit-spec.json")
}

/// The specification without the parts that may hold secrets; none if it has no such part.
fn redacted(spec: &Spec) -> Option<Spec> {
    let mut public = spec.clone();
    let (deploy, none) = (&mut public.deploy, Default::default());
    (deploy.env, deploy.command, deploy.options.files, deploy.options.entrypoint, deploy.options.health) = none;
    deploy.options.host.directories.clear();
    (public != *spec).then_some(public)
}

pub(super) fn label(spec: &Spec) -> Result<String, ErrorKind> {
    Ok(match redacted(spec) {
        Some(public) => format!("{REDACTED}{}", public.to_json()?),
        None => spec.to_json()?,
    })
}

/// Stores the specification of a container that Docker has just created in its data directory `root`.
pub(super) fn write(root: &Path, id: &str, spec: &Spec) -> Result<(), ErrorKind> {
    if redacted(spec).is_none() {
        return Ok(());
    }
    replace(root, id, spec)
}

/// Stores a specification that takes precedence over the label.
pub(super) fn replace(root: &Path, id: &str, spec: &Spec) -> Result<(), ErrorKind> {
    let path = file(root, id);
    godwit_os::file::write(&path, spec.to_json()?, WriteOptions::DURABLE.mode(0o600))
        .map_err(ErrorKind::io("write", &path))
}

/// A container's specification as JSON. If its creation was interrupted, the redacted one serves to remove it.
pub(super) fn read(root: &Path, id: &str, state: State, label: String) -> Option<String> {
    let stored = fs::read_to_string(file(root, id)).ok();
    let Some(public) = label.strip_prefix(REDACTED) else { return stored.or(Some(label)) };
    stored.or_else(|| (state == State::Prepared).then(|| public.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::tests::spec;

    #[test]
    fn the_label_has_no_secret_and_a_released_label_is_still_read() {
        let (root, whole, label) = (tempfile::tempdir().unwrap(), spec().to_json().unwrap(), label(&spec()).unwrap());
        let read = |state, label: &str| read(root.path(), "ab", state, label.to_owned());
        assert!(!label.contains("KEY") && !label.contains("--port"), "{label}");
        assert_eq!(read(State::Running, &whole).as_ref(), Some(&whole));
        assert_eq!(read(State::Running, &label), None);
        Spec::from_json(&read(State::Prepared, &label).unwrap()).unwrap();
        fs::create_dir_all(root.path().join("containers/ab")).unwrap();
        write(root.path(), "ab", &spec()).unwrap();
        assert_eq!(read(State::Running, &label), Some(whole));
    }
}
