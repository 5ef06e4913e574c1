//! Groups: containers that share volumes or namespaces, and move as one.
//!
//! A group's step runs the phases of a single container's for all members side by side, and waits for all after each phase.
//!
//! Invariant: all members are frozen before the first is dumped, and dumped before their files are read.
//! Invariant: all files are in place before the first member is restored, and none is written once a member has run.

mod check;
mod ipc;
mod members;
mod network;
mod source;
mod target;

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use godwit_checkpoint::inventory::Obstacle;
use godwit_protocol::{Address, ContainerId};

pub(crate) use self::ipc::SharedIpc;
use super::Containers;
use crate::engine::Container;
use crate::traits::{GroupStep, MemberPaths};
use crate::{Deploy, ErrorKind, Frozen, Spec};

/// A member during one step.
struct Member<'a> {
    paths: &'a MemberPaths,
    /// The container, with only the volumes that it carries.
    found: Container,
    spec: Spec,
    /// Whether its handoff is a move of files.
    as_files: bool,
    /// At the target: the code with which it had exited at the source.
    exit_code: Option<i64>,
}

/// Runs a phase side by side. A failure cancels nothing, so that no work is under way when it is returned.
pub(super) fn all<'a, T: Send + 'a>(
    phases: impl IntoIterator<Item = impl Future<Output = Result<T, ErrorKind>> + Send + 'a>,
) -> BoxFuture<'a, Result<Vec<T>, ErrorKind>> {
    join_all(phases).map(|results| results.into_iter().collect()).boxed()
}

/// Sorts the members' work by network namespace. Within one it must not overlap, because closed connections belong to no member.
pub(super) fn by_network<T>(work: impl Iterator<Item = (Address, T)>) -> std::vec::IntoIter<Vec<T>> {
    let mut networks = BTreeMap::<_, Vec<T>>::new();
    work.for_each(|(address, item)| networks.entry(address).or_default().push(item));
    Vec::from_iter(networks.into_values()).into_iter()
}

fn containers(paths: &[MemberPaths]) -> Vec<ContainerId> {
    paths.iter().map(|one| one.container).collect()
}

fn of_member(obstacle: Obstacle, name: &str) -> Obstacle {
    let process = obstacle.process.map_or_else(|| name.to_owned(), |process| format!("{process} of {name}"));
    Obstacle { process: Some(process), ..obstacle }
}

/// Adds a member's name to an obstacle or a failure of CRIU.
pub(super) fn blame(member: &Deploy, cause: ErrorKind) -> ErrorKind {
    let name = &member.name;
    match cause {
        _ if member.options.group.is_none() => cause,
        ErrorKind::Obstacle(obstacle) => of_member(*obstacle, name).into(),
        ErrorKind::Criu { reason } => ErrorKind::Criu { reason: format!("{name}: {reason}") },
        other => other,
    }
}

impl Member<'_> {
    fn blame(&self, cause: ErrorKind) -> ErrorKind {
        blame(&self.spec.deploy, cause)
    }
}

impl Containers {
    pub(super) async fn perform_for_group(
        &self,
        step: GroupStep,
        members: Vec<MemberPaths>,
    ) -> Result<Option<Frozen>, ErrorKind> {
        match step {
            GroupStep::Describe => self.describe_group(&members).await?,
            GroupStep::Prepare => self.prepare_group(&members).await?,
            GroupStep::Freeze => return self.freeze_group(&members).await.map(Some),
            GroupStep::Restore => self.restore_group(&members).await?,
            GroupStep::Resume => self.resume_group(&members).await?,
        }
        Ok(None)
    }

    /// Begins either side of a handoff for all members. Returns whether it is a move of files.
    async fn adopt_plans(&self, paths: &[MemberPaths]) -> Result<bool, ErrorKind> {
        let adopted =
            all(paths.iter().map(|one| async { self.adopt_plan(&self.expect(one.container).await?, &one.dir).await }));
        Ok(adopted.await?.contains(&true))
    }

    async fn member<'a>(&self, paths: &'a MemberPaths) -> Result<Member<'a>, ErrorKind> {
        // First, because this may end a start of the previous process.
        self.pending_start(paths.container).await?;
        let found = self.expect_carried(paths.container).await?;
        let (spec, exit_code) = (found.spec()?, self.exit_at_source(paths.container, &paths.dir));
        Ok(Member { paths, as_files: self.moves_as_files(&spec.deploy), exit_code, spec, found })
    }
}
