//! The notes by which a site deletes the volumes of an unenrolled client in time. A note follows each volume that moves.

use std::path::PathBuf;

use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::operation::{Operation, Target};
use godwit_config::storage::json;
use godwit_config::storage::layout::FORMER_CLIENTS;
use godwit_ledger::state::State;
use godwit_protocol::operator::Home;
use godwit_protocol::record::volume::VolumeEntry;
use godwit_protocol::volume::VolumeId;
use godwit_protocol::{ClientId, Hash, SiteId, Time};
use serde::{Deserialize, Serialize};

use super::Volumes;
use crate::problem::unsaved;

/// The volumes that the member of an unenrolled client has left.
#[derive(Serialize, Deserialize)]
pub struct ExpiryNote {
    pub client: ClientId,
    pub since: Time,
    #[serde(flatten)]
    pub volumes: Expiring,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub enum Expiring {
    /// Those that it has left at this site. `prefix` begins the names of those that had none.
    Left { home: Option<Home>, names: Vec<String>, prefix: String },
    /// The one that a move brings from this entry. Its sender can so have nothing deleted but the files that it has sent.
    Moved { came_from: VolumeEntry },
}

impl ExpiryNote {
    /// Whether its volume is still on the way to this site.
    pub fn awaits_volume(&self, state: &State) -> bool {
        let Expiring::Moved { came_from } = &self.volumes else { return false };
        state.height() < came_from.since
            || state.kept_volume(&came_from.id, &came_from.site).is_some_and(|kept| kept.entry == *came_from)
    }
}

impl Volumes {
    pub fn expiry_notes(&self) -> Vec<(PathBuf, ExpiryNote)> {
        let files =
            std::fs::read_dir(self.context.config.data_dir.join(FORMER_CLIENTS)).into_iter().flatten().flatten();
        files.filter_map(|file| Some((file.path(), json::read(&file.path()).ok()??))).collect()
    }

    pub fn note_expiry(&self, name: &str, note: &ExpiryNote) -> Result<(), ApiProblem> {
        let dir = self.context.config.data_dir.join(FORMER_CLIENTS);
        std::fs::create_dir_all(&dir)
            .and_then(|()| json::write(&dir.join(format!("{name}.json")), note))
            .map_err(unsaved)
    }

    /// Whether a note is about one of this site's volumes.
    pub fn is_expiring(&self, note: &ExpiryNote, id: &VolumeId) -> bool {
        let name = id.name.as_str();
        match &note.volumes {
            Expiring::Left { home, names, prefix } => {
                (names.iter().any(|its| its == name) || name.starts_with(prefix))
                    && id.scope == self.context.kept_scope(home.as_ref())
            }
            Expiring::Moved { came_from } => {
                came_from.id.name == id.name
                    && self
                        .state()
                        .kept_volume(id, &self.context.me)
                        .is_some_and(|kept| kept.came_from.as_ref() == Some(came_from))
            }
        }
    }

    /// The source's side, between a volume's yield and its transfer.
    pub(super) async fn pass_expiry(&self, entry: &VolumeEntry, target: SiteId) -> Result<(), ApiProblem> {
        let found = self.expiry_notes().into_iter().find(|(_, note)| self.is_expiring(note, &entry.id));
        let Some((_, ExpiryNote { client, since, .. })) = found else { return Ok(()) };
        self.remote
            .ask(Target::Site(target), &Caller::local(), Operation::ExpireVolume(entry.clone(), client, since))
            .await
    }

    /// The target's side.
    pub async fn take_expiry(
        &self,
        sender: SiteId,
        entry: VolumeEntry,
        client: ClientId,
        since: Time,
    ) -> Result<(), ApiProblem> {
        self.await_yield(sender, &entry).await?;
        let name = Hash::of_parts("godwit/volume-expiry", &[&entry.id.scope.0, entry.id.name.as_str().as_bytes()]);
        self.note_expiry(
            &name.to_string(),
            &ExpiryNote { client, since, volumes: Expiring::Moved { came_from: entry } },
        )
    }
}
