//! Passes the volumes and the log between two revisions of a container, by renames and hard links within the engine's storage.

use std::fs;
use std::path::{Path, PathBuf};

use godwit_protocol::Hash;
use godwit_protocol::volume::renamed_volume;

use crate::containers::kept_volumes::with_lasting_volumes;
use crate::engine::Container;
use crate::tree_move::rename_synced;
use crate::{Deploy, ErrorKind, Spec};

/// The identity of a volume across revisions: its name, or else its mount point.
fn identity<'a>(deploy: &'a Deploy, at: &'a str) -> &'a str {
    deploy.volume_named_at(at).map_or(at, String::as_str)
}

/// The two directories of each volume that both containers have. They are equal for a group's named volume.
pub(super) fn common_volumes(one: &Container, other: &Container) -> Result<Vec<(PathBuf, PathBuf)>, ErrorKind> {
    let (ones, others) = (one.spec()?.deploy, other.spec()?.deploy);
    let pair = |(at, from): &(String, PathBuf)| {
        let is_renamed = |old: &str, new: &str| renamed_volume(old, &ones.container) == new;
        let is_same = |its: &String| {
            let (one, other) = (identity(&ones, at), identity(&others, its));
            one == other || its == at && (is_renamed(one, other) || is_renamed(other, one))
        };
        let (_, to) = other.volumes.iter().find(|(its, _)| is_same(its))?;
        Some((from.clone(), to.clone()))
    };
    Ok(one.volumes.iter().filter_map(pair).collect())
}

/// A container with only the volumes that the other lacks, all of which outlive it.
pub(super) fn with_own_volumes(one: &Container, other: &Container, scope: Hash) -> Result<Container, ErrorKind> {
    let (common, mut own) = (common_volumes(one, other)?, one.clone());
    own.volumes.retain(|(_, directory)| common.iter().all(|(its, _)| its != directory));
    let spec = one.spec()?;
    Ok(Container { spec: Some(Spec { deploy: with_lasting_volumes(spec.deploy, scope), ..spec }.to_json()?), ..own })
}

/// Moves back the volumes that have moved. Idempotent, and replaces no directory that has content.
pub(super) fn return_volumes(moves: &[(PathBuf, PathBuf)]) -> Result<(), ErrorKind> {
    let has_content = |directory: &Path| fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some());
    for (old, new) in moves.iter().filter(|(old, new)| new.exists() && !has_content(old)) {
        let made = old.parent().map_or(Ok(()), fs::create_dir_all);
        made.and_then(|()| rename_synced(new, old)).map_err(ErrorKind::io("move", new))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::State;
    use crate::spec::tests::spec;

    fn container(named_at: &str, volumes: &[(&str, &str)]) -> Container {
        let mut spec = spec();
        spec.deploy.options.named_volumes.insert("db".into(), named_at.into());
        let (state, spec) = (State::Prepared, spec.to_json().unwrap());
        let found = json!({ "id": "", "state": state, "started_at": "", "log": "", "volumes": volumes, "spec": spec });
        serde_json::from_value(found).unwrap()
    }

    #[test]
    fn a_volume_follows_its_name_or_else_its_path_and_a_dropped_one_outlives_the_revision() {
        let old = container("/a", &[("/a", "o0"), ("/cache", "o1"), ("/dropped", "o2")]);
        let new = container("/b", &[("/a", "n0"), ("/b", "n1"), ("/cache", "n2")]);
        assert_eq!(common_volumes(&old, &new).unwrap(), [("o0".into(), "n1".into()), ("o1".into(), "n2".into())]);
        let own = with_own_volumes(&old, &new, Hash::ZERO).unwrap();
        assert_eq!(own.volumes, [("/dropped".into(), "o2".into())]);
        assert_eq!(own.spec().unwrap().deploy.options.volume_prefix.unwrap(), "counter_1.07070707");
    }

    #[test]
    fn volumes_return_wherever_their_moves_were_interrupted() {
        for moved in 0..=2 {
            let root = tempfile::tempdir().unwrap();
            let moves = [("a", "x"), ("b", "y")].map(|(old, new)| (root.path().join(old), root.path().join(new)));
            moves.iter().for_each(|(old, _)| fs::create_dir_all(old.join("data")).unwrap());
            moves[..moved].iter().for_each(|(old, new)| fs::rename(old, new).unwrap());
            for _ in 0..2 {
                return_volumes(&moves).unwrap();
                assert!(moves.iter().all(|(old, new)| old.join("data").exists() && !new.exists()));
            }
        }
    }
}
