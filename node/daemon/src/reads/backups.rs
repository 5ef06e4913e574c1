//! The part of a site's health that concerns backups.

use std::path::Path;

use godwit_api::view::{BackupAge, Problem};
use godwit_config::storage::layout::REPLACED;
use godwit_options::clock::now;

use crate::snapshot::Snapshot;
use crate::states::StateTable;

impl Snapshot {
    /// Returns problems for the failing schedules of this site's own containers and for its checks, and notes for all other failures.
    pub(super) fn judge_backups(&self, table: &StateTable, data: &Path) -> (Vec<Problem>, Vec<Problem>) {
        let (mut problems, mut notes) = (Vec::new(), Vec::new());
        for (id, status) in table.backups() {
            let Some((known, why)) = self.state.container(id).zip(status.problem.as_ref()) else { continue };
            let is_own = known.owner == self.me && self.home(id).is_none_or(|home| home.tenant.is_none());
            let problem = format!("backup of {} at {}: {why}", known.register.name, self.history.site(&known.owner));
            let list = if is_own && status.schedule.is_some() { &mut problems } else { &mut notes };
            list.push(Problem { problem, remedy: status.remedy.clone() });
        }
        for finding in table.store_findings() {
            let list = if finding.is_own { &mut problems } else { &mut notes };
            list.push(finding.problem.clone());
        }
        let replaced = data.join(REPLACED);
        notes.extend(std::fs::read_dir(&replaced).into_iter().flatten().next().map(|_| Problem {
            problem: format!("{} has the files of containers that a restore has replaced", replaced.display()),
            remedy: Some("delete them when they are not needed".to_owned()),
        }));
        (problems, notes)
    }

    pub(super) fn backup_ages(&self, table: &StateTable) -> Vec<BackupAge> {
        let ages = self.state.containers_of(&self.me).filter_map(|(id, known)| {
            Some(BackupAge {
                name: known.register.name.to_string(),
                age_ms: now().since(table.backups().get(id)?.last_ms?),
            })
        });
        ages.collect()
    }
}
