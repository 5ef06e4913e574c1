//! Answers `godwit check` for a member by its whole group.

use futures::future::join_all;
use godwit_checkpoint::inventory::Obstacle;
use godwit_protocol::ContainerId;
use godwit_protocol::container::Kind;

use super::of_member;
use super::source::find_shared;
use crate::containers::Containers;
use crate::{ErrorKind, Movability};

impl Containers {
    /// The obstacles, memory and processes of all that would move with a container, and its own inventory.
    pub(in crate::containers) async fn check_with_group(
        &self,
        container: ContainerId,
        with_inventory: bool,
    ) -> Result<Movability, ErrorKind> {
        let deploy = self.expect(container).await?.spec()?.deploy;
        let Some(group) = deploy.group_key() else { return self.check_movability(container, with_inventory).await };
        let (members, mut whole, mut roots) = (self.members_of(&group), Movability::default(), Vec::new());
        let checks =
            join_all(members.keys().map(|id| self.check_movability(*id, with_inventory && *id == container))).await;
        for ((id, member), checked) in members.into_iter().zip(checks) {
            let its = match checked {
                Err(ErrorKind::NotRunning) => continue,
                Err(ErrorKind::Absent) => {
                    let missing = Obstacle::of_container("is missing from its engine", "remove it with `godwit rm`");
                    whole.obstacles.push(of_member(missing, &member.name));
                    continue;
                }
                checked => checked?,
            };
            whole.obstacles.extend(its.obstacles.into_iter().map(|obstacle| of_member(obstacle, &member.name)));
            whole.memory = whole.memory.plus(its.memory);
            whole.processes += its.processes;
            whole.inventory = whole.inventory.or(its.inventory);
            roots.extend(self.expect(id).await?.pid.map(|pid| (member.name, pid)));
        }
        if roots.is_empty() {
            return Err(ErrorKind::NotRunning);
        }
        if deploy.kind == Kind::Stateful {
            whole.obstacles.extend(find_shared(roots, true).await?);
        }
        Ok(whole)
    }
}
