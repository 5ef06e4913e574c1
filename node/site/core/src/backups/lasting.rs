//! Reads a container's lasting settings for its backup, and gives them to a restored container.

use std::collections::BTreeMap;

use godwit_api::lasting::{LastingSettings, SetByFile, Source};
use godwit_api::view::{BackupView, Deploy, OnSiteLoss};
use godwit_containers::traits::LifecycleOps;
use godwit_ledger::state::State;
use godwit_options::{BackupSchedule, PORT_HOME};
use godwit_protocol::ContainerId;
use godwit_protocol::protection::Protection;

use super::Backups;
use crate::ports::{PublishedPorts, home_site};

/// The part of a restored container's settings that is not in its deployment.
#[derive(Default)]
pub struct Carried {
    /// The restore records it after the start, so that a mesh which cannot protect the container still runs it.
    pub protection: Option<Protection>,
    pub notes: Vec<String>,
}

/// The present settings of a container whose specification has these labels.
pub fn of_container(state: &State, id: &ContainerId, labels: &BTreeMap<String, String>) -> LastingSettings {
    let protection = state.protected(&state.leader(id)).map(|its| its.protection);
    LastingSettings {
        on_site_loss: OnSiteLoss::of(protection),
        checkpoint_every_ms: protection.map(|its| its.every),
        clients: state.container(id).map(|known| known.register.clients.to_vec()).unwrap_or_default(),
        constraints: (&state.constraints(id).unwrap_or_default()).into(),
        backup: BackupSchedule::of(state.container_attributes(id)),
        port_home: labels.get(PORT_HOME).cloned(),
        by_file: SetByFile::read(labels),
    }
}

impl Backups {
    /// Points a restored schedule at the backup's store, unless this mesh has the store that it names.
    pub fn adopt_store(&self, deploy: &mut Deploy, backup: &BackupView) {
        if let Some(schedule) = &mut deploy.options.host.backup
            && (backup.other_mesh || self.store(Some(&schedule.store)).is_err())
        {
            schedule.store.clone_from(&backup.store);
        }
    }

    /// Gives a backup's deployment the settings of the container that it replaces, or else those that the backup has recorded.
    pub async fn carry_lasting(
        &self,
        state: &State,
        deploy: &mut Deploy,
        recorded: Option<&LastingSettings>,
        replaced: Option<ContainerId>,
        backup: &BackupView,
    ) -> Carried {
        let name = deploy.name.clone().unwrap_or_default();
        let (mut recorded, mut notes) = (recorded.cloned(), Vec::new());
        if let Some(recorded) = &mut recorded {
            // A tenant's user may bind no client, and must not get one back that an admin has since removed.
            if deploy.tenant.is_some() && !std::mem::take(&mut recorded.clients).is_empty() {
                notes.push(format!(
                    "{name} is a tenant's, so an admin must bind its clients again: `godwit update --client`"
                ));
            }
            notes.extend(recorded.carry(deploy, Source::Past).kept);
        }
        if let Some(id) = replaced {
            // Only the owner has the labels, and its plan is the one that is carried out.
            let labels = self.context.runtime.inspect(id).await.map(|spec| spec.deploy.options.labels);
            let present = of_container(state, &id, &labels.unwrap_or_default());
            // The successor is registered where the container runs, which need not be the home of its ports.
            let (attributes, owner) = (state.container_attributes(&id), state.container(&id).map(|known| known.owner));
            let home =
                home_site(state, attributes).filter(|it| attributes.has::<PublishedPorts>() && Some(it.site) != owner);
            let (backup, port_home) = (self.schedule_of(state, &id), home.map(|home| home.name.to_string()));
            notes = LastingSettings { backup, port_home, ..present }.carry(deploy, Source::Past).kept;
        } else {
            self.adopt_store(deploy, backup);
            if recorded.is_none() {
                notes
                    .push(format!("{name} gets neither clients nor protection: `godwit apply` or `update` sets those"));
            } else if !backup.other_mesh {
                notes.push(format!("{name} has the settings of the backup's time, without any later `godwit update`"));
            }
        }
        let (action, every) = (std::mem::take(&mut deploy.on_site_loss), deploy.checkpoint_every_ms.take());
        Carried { protection: action.protection(every).ok().flatten(), notes }
    }
}
