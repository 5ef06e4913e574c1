//! The part of a site's health that concerns backups.

use godwit_api::view::{BackupAge, Problem};
use godwit_options::clock::now;

use crate::snapshot::Snapshot;
use crate::states::StateTable;

impl Snapshot {
    /// Returns problems for the failing schedules of this site's own containers and for its checks, and notes for all other failures.
    pub fn judge_backups(&self, table: &StateTable) -> (Vec<Problem>, Vec<Problem>) {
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
        (problems, notes)
    }

    pub fn backup_ages(&self, table: &StateTable) -> Vec<BackupAge> {
        let ages = self.state.containers_of(&self.me).filter_map(|(id, known)| {
            Some(BackupAge {
                name: known.register.name.to_string(),
                age_ms: now().since(table.backups().get(id)?.last_ms?),
            })
        });
        ages.collect()
    }
}
