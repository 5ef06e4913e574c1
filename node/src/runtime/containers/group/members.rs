//! Records the members that this site has, in `members/ID` of the state directory, and derives who carries a shared volume.
//!
//! The member with the lowest id among those that name a volume carries it: only its transfers and sizes include the volume.
//!
//! Invariant: a record exists from before the engine has the container until after its removal.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use godwit_oci::member::{MemberStart, STARTS};
use godwit_protocol::{Address, ContainerId};
use serde::{Deserialize, Serialize};

use crate::runtime::containers::Containers;
use crate::runtime::disk::{list_dir, read_json, write_json, write_json_synced};
use crate::runtime::engine::{Container, Engine};
use crate::runtime::{Deploy, ErrorKind, State};

const RECORDS: &str = "members";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MemberRecord {
    pub group: String,
    name: String,
    /// The mount point of each named volume.
    volumes: BTreeMap<String, String>,
    /// The address of the network namespace that it shares.
    pub network: Option<Address>,
    pub provides_network: bool,
}

impl<E: Engine> Containers<E> {
    fn record_file(&self, container: ContainerId) -> PathBuf {
        self.config.state.join(RECORDS).join(container.to_string())
    }

    fn layer_note(&self, container: ContainerId) -> PathBuf {
        self.record_file(container).with_extension("layer")
    }

    pub(super) fn members_of(&self, group: &str) -> BTreeMap<ContainerId, MemberRecord> {
        let read =
            |path: PathBuf| Some((path.file_name()?.to_str()?.parse().ok()?, read_json::<MemberRecord>(&path).ok()??));
        let records = list_dir(&self.config.state.join(RECORDS)).into_iter().flatten().filter_map(read);
        records.filter(|(_, record)| record.group == group).collect()
    }

    pub(in crate::runtime::containers) fn record_member(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let Some(group) = deploy.group_key() else { return Ok(()) };
        if self.engine.has_pods() {
            return Err(ErrorKind::Unsupported("a group needs the engine `docker` or `runc`".into()));
        }
        let record = MemberRecord {
            group,
            name: deploy.name.clone(),
            volumes: deploy.options.named_volumes.clone(),
            network: deploy.shares_network().then_some(deploy.address),
            provides_network: deploy.options.group.as_ref().is_some_and(|group| group.provides_network),
        };
        let records = self.config.state.join(RECORDS);
        fs::create_dir_all(&records).map_err(ErrorKind::io("create", &records))?;
        let _ = fs::remove_file(self.layer_note(deploy.container));
        write_json_synced(&self.record_file(deploy.container), &record)
    }

    /// Forgets a member that the engine does not have, and removes the network namespace that it provided.
    pub(in crate::runtime::containers) async fn forget_member(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let file = self.record_file(container);
        let Some(record) = read_json::<MemberRecord>(&file)? else { return Ok(()) };
        self.close_network(&record).await?;
        let _ = fs::remove_file(self.layer_note(container));
        let _ = fs::remove_file(self.config.run.join(STARTS).join(container.to_string()));
        fs::remove_file(&file).map_err(ErrorKind::io("remove", &file))
    }

    /// Makes a member's network namespace, and instructs our OCI runtime. Precedes each start and restore.
    pub(in crate::runtime::containers) async fn ready_member(
        &self,
        container: ContainerId,
        found: &Container,
    ) -> Result<(), ErrorKind> {
        let Some(record) = read_json::<MemberRecord>(&self.record_file(container))? else { return Ok(()) };
        let layer_note = found.upper.is_none().then(|| self.layer_note(container));
        let start = MemberStart { network: self.open_network(&record).await?, layer_note };
        let starts = self.config.run.join(STARTS);
        fs::create_dir_all(&starts).map_err(ErrorKind::io("create", &starts))?;
        write_json(&starts.join(container.to_string()), &start)
    }

    /// Whether another member at this site has the volume at this mount point too.
    pub(in crate::runtime::containers) fn is_shared_volume(&self, deploy: &Deploy, at: &str) -> bool {
        let Some((group, name)) = deploy.group_key().zip(deploy.volume_named_at(at)) else { return false };
        self.members_of(&group).iter().any(|(id, other)| *id != deploy.container && other.volumes.contains_key(name))
    }

    /// A container with the files that it carries: its layer, also if it has exited, and no volume that another member carries.
    pub(in crate::runtime::containers) fn carried(
        &self,
        container: ContainerId,
        mut found: Container,
    ) -> Result<Container, ErrorKind> {
        let Some(own) = read_json::<MemberRecord>(&self.record_file(container))? else { return Ok(found) };
        for (_, other) in self.members_of(&own.group).range(..container) {
            found.volumes.retain(|(at, _)| !other.volumes.keys().any(|name| own.volumes.get(name) == Some(at)));
        }
        if found.upper.is_none() && matches!(found.state, State::Ended { .. }) {
            found.upper = fs::read_to_string(self.layer_note(container)).ok().map(PathBuf::from);
        }
        Ok(found)
    }

    pub(in crate::runtime::containers) async fn expect_carried(
        &self,
        container: ContainerId,
    ) -> Result<Container, ErrorKind> {
        self.carried(container, self.expect(container).await?)
    }

    /// Refuses if this site has a further member: it would use the volumes during their transfer.
    pub(super) fn check_whole(&self, members: &[&Deploy]) -> Result<(), ErrorKind> {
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
