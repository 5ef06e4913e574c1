//! Records the members that this site has, in `members/ID` of the state directory, and derives who carries a shared volume.
//!
//! The member with the lowest id among those that name a volume carries it: only its transfers and sizes include the volume.
//!
//! Invariant: a record exists from before the engine has the container until after its removal.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use godwit_oci::member::{MemberStart, STARTS};
use godwit_options::BaselineChoice;
use godwit_protocol::{Address, ContainerId};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, MutexGuard};

use crate::containers::Containers;
use crate::disk::{list_dir, read_json, write_json, write_json_synced};
use crate::engine::Container;
use crate::traits::ExitOrigin;
use crate::{Deploy, ErrorKind, State};

const RECORDS: &str = "members";

/// Held from the writing of a record until the engine has its container.
static CREATING: Mutex<()> = Mutex::const_new(());

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MemberRecord {
    pub group: String,
    pub name: String,
    /// The mount point of each volume that members can share.
    volumes: BTreeMap<String, String>,
    /// The address of the network namespace that it shares.
    pub network: Option<Address>,
    pub provides_network: bool,
    /// The name of the IPC namespace that it shares.
    pub ipc: Option<String>,
    pub shm_size_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    baseline: Option<BaselineChoice>,
}

impl Containers {
    fn record_file(&self, container: ContainerId) -> PathBuf {
        self.config.state.join(RECORDS).join(container.to_string())
    }

    pub(in crate::containers) fn layer_note(&self, container: ContainerId) -> PathBuf {
        self.record_file(container).with_extension("layer")
    }

    /// Exists from the loss of a member in a move until its next start.
    fn loss_note(&self, container: ContainerId) -> PathBuf {
        self.record_file(container).with_extension("lost")
    }

    pub(super) fn note_lost(&self, container: ContainerId) -> Result<(), ErrorKind> {
        write_json_synced(&self.loss_note(container), &true)
    }

    pub(in crate::containers) async fn origin_of_exit(&self, container: ContainerId) -> Result<ExitOrigin, ErrorKind> {
        if self.loss_note(container).exists() {
            return Ok(ExitOrigin::LostInMove);
        }
        let is_unstarted = self.stopped_flag(container).exists()
            && self.engine.inspect(&self.expect(container).await?.id).await?.state == State::Prepared;
        Ok(if is_unstarted { ExitOrigin::Elsewhere } else { ExitOrigin::Here })
    }

    pub(super) fn record_of(&self, container: ContainerId) -> Result<Option<MemberRecord>, ErrorKind> {
        read_json(&self.record_file(container))
    }

    pub(super) fn members_of(&self, group: &str) -> BTreeMap<ContainerId, MemberRecord> {
        let read =
            |path: PathBuf| Some((path.file_name()?.to_str()?.parse().ok()?, read_json::<MemberRecord>(&path).ok()??));
        let records = list_dir(&self.config.state.join(RECORDS)).into_iter().flatten().filter_map(read);
        records.filter(|(_, record)| record.group == group).collect()
    }

    /// A container and the other members of its group.
    pub(in crate::containers) fn members_with(&self, deploy: &Deploy) -> Vec<ContainerId> {
        deploy.group_key().map_or_else(|| vec![deploy.container], |group| self.members_of(&group).into_keys().collect())
    }

    /// The baseline that another member of a container's group names.
    pub(in crate::containers) fn baseline_of_group(&self, deploy: &Deploy) -> Option<BaselineChoice> {
        let mut others = self.members_of(&deploy.group_key()?).into_iter().filter(|(id, _)| *id != deploy.container);
        others.find_map(|(_, record)| record.baseline)
    }

    /// Records a member, which must be created before the result is dropped.
    pub(in crate::containers) async fn record_member(
        &self,
        deploy: &Deploy,
    ) -> Result<Option<MutexGuard<'static, ()>>, ErrorKind> {
        let Some(group) = deploy.group_key() else { return Ok(None) };
        let record = MemberRecord {
            group,
            name: deploy.name.clone(),
            volumes: deploy.volume_paths().filter_map(|at| Some((deploy.shared_name_at(at)?, at.clone()))).collect(),
            network: deploy.shares_network().then_some(deploy.address),
            provides_network: deploy.options.group.as_ref().is_some_and(|group| group.provides_network),
            ipc: deploy.shared_ipc().cloned(),
            shm_size_bytes: deploy.options.shm_size_bytes,
            baseline: deploy.options.host.baseline,
        };
        let records = self.config.state.join(RECORDS);
        fs::create_dir_all(&records).map_err(ErrorKind::io("create", &records))?;
        let _ = fs::remove_file(self.layer_note(deploy.container));
        let turn = CREATING.lock().await;
        write_json_synced(&self.record_file(deploy.container), &record).map(|()| Some(turn))
    }

    /// Forgets the members of a container's group that the engine lacks, after a crash or `docker system prune`. Their records
    /// would bar each move, and nobody would keep or adopt their volumes.
    pub(in crate::containers) async fn forget_absent_members(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let Some(group) = deploy.group_key() else { return Ok(()) };
        let _turn = CREATING.lock().await;
        let listed = self.engine.ids(None).await?;
        let is_present = |id| listed.iter().any(|(known, _)| *known == id) || self.update_journal(id).exists();
        let (present, absent): (Vec<_>, Vec<_>) =
            self.members_of(&group).into_iter().partition(|(id, _)| is_present(*id));
        for (container, record) in absent {
            if record.provides_network && present.iter().any(|(_, other)| other.network == record.network) {
                write_json_synced(&self.record_file(container), &MemberRecord { volumes: BTreeMap::new(), ..record })?;
            } else {
                self.forget_member(container).await?;
            }
        }
        Ok(())
    }

    /// Forgets a member that the engine does not have, and removes the namespaces that end with it.
    pub(in crate::containers) async fn forget_member(&self, container: ContainerId) -> Result<(), ErrorKind> {
        if self.update_journal(container).exists() {
            return Ok(());
        }
        let file = self.record_file(container);
        let Some(record) = read_json::<MemberRecord>(&file)? else { return Ok(()) };
        self.close_network(&record).await?;
        let _ = fs::remove_file(self.layer_note(container));
        let _ = fs::remove_file(self.config.run.join(STARTS).join(container.to_string()));
        let _ = fs::remove_file(self.loss_note(container));
        let _turn = self.close_ipc(container, &record);
        match fs::remove_file(&file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(ErrorKind::io("remove", &file)),
        }
    }

    /// Makes a member's namespaces, and instructs our OCI runtime. Precedes each start and restore.
    pub(in crate::containers) async fn ready_member(
        &self,
        container: ContainerId,
        found: &Container,
    ) -> Result<(), ErrorKind> {
        let Some(record) = self.record_of(container)? else { return Ok(()) };
        let layer_note = found.upper.is_none().then(|| self.layer_note(container));
        let ipc = self.open_ipc(container)?.map(|(ipc, _)| ipc.0);
        let start = MemberStart { network: self.open_network(&record).await?, ipc, layer_note };
        let starts = self.config.run.join(STARTS);
        fs::create_dir_all(&starts).map_err(ErrorKind::io("create", &starts))?;
        write_json(&starts.join(container.to_string()), &start)
    }

    /// Precedes the first instruction of a member that starts or resumes.
    pub(in crate::containers) fn before_member_runs(&self, container: ContainerId) {
        let _ = fs::remove_file(self.loss_note(container));
        if let Err(cause) = self.limit_shm(container) {
            tracing::warn!(%container, %cause, "cannot give the shared /dev/shm its size");
        }
    }

    /// Whether another member at this site has the volume at this mount point too.
    pub(in crate::containers) fn is_shared_volume(&self, deploy: &Deploy, at: &str) -> bool {
        let Some((group, name)) = deploy.group_key().zip(deploy.shared_name_at(at)) else { return false };
        self.members_of(&group).iter().any(|(id, other)| *id != deploy.container && other.volumes.contains_key(&name))
    }

    /// A container with the files that it carries: its layer, also if it has exited, and no volume that another member carries.
    pub(in crate::containers) fn carried(
        &self,
        container: ContainerId,
        mut found: Container,
    ) -> Result<Container, ErrorKind> {
        let Some(own) = self.record_of(container)? else { return Ok(found) };
        for (_, other) in self.members_of(&own.group).range(..container) {
            found.volumes.retain(|(at, _)| !other.volumes.keys().any(|name| own.volumes.get(name) == Some(at)));
        }
        if found.upper.is_none() && matches!(found.state, State::Ended { .. }) {
            found.upper = fs::read_to_string(self.layer_note(container)).ok().map(PathBuf::from);
        }
        Ok(found)
    }

    /// As [`Self::carried`], with a shared `/dev/shm` as the last volume of its carrier.
    pub(in crate::containers) async fn expect_carried(&self, container: ContainerId) -> Result<Container, ErrorKind> {
        let mut found = self.carried(container, self.expect(container).await?)?;
        found.volumes.extend(
            self.open_ipc(container)?.filter(|(_, carrier)| *carrier == container).map(|(ipc, _)| ipc.as_volume()),
        );
        Ok(found)
    }

    /// The directory of the shared `/dev/shm` that a member carries.
    pub(in crate::containers) fn carried_shm(&self, container: ContainerId) -> Result<Option<PathBuf>, ErrorKind> {
        Ok(self.open_ipc(container)?.filter(|(_, carrier)| *carrier == container).map(|(ipc, _)| ipc.as_volume().1))
    }

    /// The `/dev/shm` that a member shares, as a volume.
    pub(in crate::containers) fn shared_shm(
        &self,
        container: ContainerId,
    ) -> Result<Option<(String, PathBuf)>, ErrorKind> {
        Ok(self.open_ipc(container)?.map(|(ipc, _)| ipc.as_volume()))
    }

    /// Refuses if this site has a further member: it would use the volumes during their transfer.
    pub(in crate::containers) fn check_whole(&self, members: &[&Deploy]) -> Result<(), ErrorKind> {
        let group = members.first().and_then(|first| first.group_key());
        let Some(group) = group.as_ref().filter(|_| members.iter().all(|one| one.group_key() == group)) else {
            return Err(ErrorKind::Unsupported("the containers are not of one group".into()));
        };
        match self.members_of(group).iter().find(|(id, _)| members.iter().all(|one| one.container != **id)) {
            None => Ok(()),
            Some((_, MemberRecord { name, .. })) => Err(ErrorKind::Unsupported(format!(
                "the member {name} is being added or removed here: try again later"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use godwit_options::GroupOptions;

    use super::*;
    use crate::containers::testing::containers;
    use crate::spec::tests::spec;

    #[tokio::test]
    async fn a_member_that_the_engine_lacks_neither_bars_a_move_nor_counts_as_a_user_of_a_volume() {
        let (directory, mut present) = (tempfile::tempdir().unwrap(), spec().deploy);
        let site = containers(directory.path(), State::Running);
        present.options.group = Some(GroupOptions::new("team".into(), None));
        present.options.named_volumes.insert("data".into(), "/data".into());
        for member in [&present, &Deploy { container: ContainerId([0xee; 16]), ..present.clone() }] {
            site.record_member(member).await.unwrap();
        }
        assert!(site.is_shared_volume(&present, "/data") && site.check_whole(&[&present]).is_err());
        site.forget_absent_members(&present).await.unwrap();
        assert!(!site.is_shared_volume(&present, "/data") && site.check_whole(&[&present]).is_ok());
        assert!(site.record_of(present.container).unwrap().is_some());
    }
}
