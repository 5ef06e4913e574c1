//! Describes and freezes a group at its source. A member that has exited leaves as files.

use std::collections::BTreeMap;
use std::time::Instant;

use futures::TryFutureExt;
use futures::future::join_all;
use godwit_checkpoint::criu::Tree;
use godwit_checkpoint::inventory::{ConnectionSurvey, Databases, Obstacle, Terms, shared_objects};
use godwit_dataplane::NextHop;
use godwit_protocol::container::Kind;
use godwit_protocol::{ContainerId, Millis};

use super::{Member, all, by_network, containers};
use crate::blocking::on_thread;
use crate::containers::checkpoint_dir::{self, CheckpointInfo};
use crate::containers::freeze::{ATTEMPTS, Captured, DumpJob, FAILED_SLOWLY, Freeze, may_pass};
use crate::containers::recover::NO_STDIO;
use crate::containers::source::FreezeRecord;
use crate::containers::spec_dir::{self, Stdio};
use crate::containers::{Containers, millis};
use crate::migration::file_sync::tmpfs;
use crate::migration::process::Init;
use crate::migration::{connections, dump, preflight};
use crate::traits::MemberPaths;
use crate::{Deploy, ErrorKind, Frozen, State};

impl Containers {
    /// The members, those that run first.
    async fn leaving<'a>(&self, paths: &'a [MemberPaths]) -> Result<Vec<Member<'a>>, ErrorKind> {
        let mut members = all(paths.iter().map(|paths| self.member(paths))).await?;
        self.check_whole(&deploys(&members))?;
        members.sort_by_key(|member| member.found.state != State::Running);
        Ok(members)
    }

    pub(super) async fn describe_group(&self, paths: &[MemberPaths]) -> Result<(), ErrorKind> {
        if let Some(first) = paths.first() {
            self.forget_absent_members(&self.expect(first.container).await?.spec()?.deploy).await?;
        }
        let members = self.leaving(paths).await?;
        if self.adopt_plans(paths).await? {
            self.check_as_offered(members[0].paths.container, members[0].found.state == State::Running)?;
            all(paths.iter().map(|one| self.stop_precopy(one.container))).await?;
            return all(members.iter().map(|one| self.write_spec(one.spec.clone(), one.paths.dir.clone())))
                .await
                .map(drop);
        }
        all(members.iter().map(|member| self.describe_member(member).map_err(|cause| member.blame(cause)))).await?;
        refuse_shared(&members, true).await
    }

    async fn describe_member(&self, member: &Member<'_>) -> Result<(), ErrorKind> {
        let MemberPaths { container, dir, .. } = member.paths.clone();
        if !matches!(member.found.state, State::Ended { .. }) {
            return self.describe_into(container, dir).await.map(drop);
        }
        self.stop_precopy(container).await?;
        // Without terms it cannot be dumped if it is started: the target would not know its streams.
        self.agreed().remove(&container);
        self.write_spec(member.spec.clone(), dir.clone()).await?;
        spec_dir::write_stdio(&dir, &no_stdio())?;
        tmpfs::announce(&[], 0, &dir)
    }

    /// After an error, the members run again.
    pub(super) async fn freeze_group(&self, paths: &[MemberPaths]) -> Result<Frozen, ErrorKind> {
        // Asked once more, after a restart of godwit.
        let complete: Result<Vec<_>, _> =
            paths.iter().map(|one| CheckpointInfo::read(&one.dir, one.container).map(|info| info.frozen)).collect();
        if let Ok(complete) = complete {
            return Ok(longest(&complete));
        }
        let mut members = self.leaving(paths).await?;
        if deploys(&members).iter().all(|one| one.kind == Kind::Stateless && one.options.pod_member.is_some()) {
            self.run_pre_stop(&containers(paths)).await;
            // A hook may have ended its container.
            members = self.leaving(paths).await?;
        }
        for member in &members {
            let container = member.paths.container;
            if self.is_frozen(container) || FreezeRecord::read(&self.work_dir(container))?.is_some() {
                return Err(ErrorKind::NotRunning);
            }
        }
        let frozen = if members.iter().all(|member| member.as_files) {
            self.stop_members(&members).await
        } else {
            self.freeze_members(&members).await
        };
        let cause = match frozen {
            Ok(frozen) => return Ok(longest(&frozen)),
            Err(cause) => cause,
        };
        tracing::warn!(%cause, "the freeze failed: resuming the group");
        let thawed = join_all(paths.iter().map(|one| self.thaw_from(one.container))).await;
        match thawed.into_iter().filter_map(Result::err).find(|lost| !matches!(lost, ErrorKind::AlreadyRan { .. })) {
            None => Err(cause),
            Some(lost) => {
                Err(ErrorKind::StateLost { reason: format!("{cause}; resuming a member failed too: {lost}") })
            }
        }
    }

    async fn stop_members(&self, members: &[Member<'_>]) -> Result<Vec<Frozen>, ErrorKind> {
        let stops = all(members.iter().map(|member| self.stop_for_move(&member.found))).await?;
        all(members
            .iter()
            .zip(stops)
            .map(|(one, stop_ms)| self.collect_files(&one.found, one.paths.dir.clone(), stop_ms)))
        .await
    }

    async fn begin_freeze<'a>(&'a self, member: &'a Member<'_>) -> Result<Freeze<'a>, ErrorKind> {
        let (container, deploy, found) = (member.paths.container, &member.spec.deploy, member.found.clone());
        let (terms, mounts) = (self.terms_of(container), self.synced_tmpfs(container, &found).await?);
        if found.state != State::Running {
            note_exit(member)?;
        } else if !self.agreed().contains_key(&container) {
            return Err(member.blame(
                Obstacle::of_container("or its site was started during the handoff", "migrate it again").into(),
            ));
        }
        Ok(Freeze {
            containers: self,
            found,
            deploy,
            terms,
            mounts,
            dir: member.paths.dir.clone(),
            shared: Default::default(),
        })
    }

    async fn freeze_members(&self, members: &[Member<'_>]) -> Result<Vec<Frozen>, ErrorKind> {
        let freezes = all(members.iter().map(|member| self.begin_freeze(member))).await?;
        let count = members.partition_point(|member| member.found.state == State::Running);
        let (running, dumped) = (&members[..count], &freezes[..count]);

        let (_quiet, checked) = self.ready_to_dump(running, dumped).await?;
        let unsent = all(freezes.iter().map(Freeze::finish_file_sync)).await?;
        let jobs =
            all(dumped.iter().zip(checked).map(|(freeze, (init, databases))| freeze.prepare_dump(init, databases)))
                .await?;
        let precopies = all(dumped.iter().map(Freeze::pause_precopy)).await?;
        members.iter().try_for_each(|member| self.mark_frozen(&member.spec.deploy))?;

        let captured = self.capture_group(running, dumped, jobs).await?;
        let mut stdio: Vec<_> = captured.iter().map(|one| one.stdio.clone()).collect();
        stdio.resize(members.len(), no_stdio());
        let stops = all(dumped
            .iter()
            .zip(captured)
            .zip(precopies)
            .map(|((freeze, one), precopy)| freeze.complete_images(one, precopy)))
        .await?;
        let stop_ms = stops.into_iter().max().unwrap_or(Millis(0));
        all(freezes
            .iter()
            .zip(unsent)
            .zip(stdio)
            .map(|((freeze, unsent), stdio)| freeze.complete_checkpoint(unsent, stdio, stop_ms)))
        .await
    }

    /// Runs the members' hooks, pauses their health checks for as long as the first result lives, and checks that they can be dumped.
    async fn ready_to_dump(
        &self,
        members: &[Member<'_>],
        freezes: &[Freeze<'_>],
    ) -> Result<(impl Send + use<>, Vec<(Init, Databases)>), ErrorKind> {
        let hooks = all(members.iter().zip(freezes).map(|(member, freeze)| {
            self.before_move(freeze.deploy, freeze.terms.has_gpu_state).map_err(|cause| member.blame(cause))
        }))
        .await?;
        let ids: Vec<_> = members.iter().map(|member| member.paths.container).collect();
        let paused = (self.sessions.pause(ids.clone()).await, self.api_sockets.suspend(ids).await);
        refuse_shared(members, true).await?;
        let checks =
            members.iter().zip(freezes).map(|(member, freeze)| freeze.preflight().map_err(|cause| member.blame(cause)));
        Ok(((paused, hooks), all(checks).await?))
    }

    /// Freezes and dumps a container or the running members of a group, with their tmpfs mounts, after `begin` has succeeded.
    /// Returns the first process and the standard streams of each. After an error the caller thaws them.
    pub(in crate::containers) async fn freeze_for_sleep(
        &self,
        paths: &[MemberPaths],
        terms: Terms,
        begin: impl FnOnce() -> Result<(), ErrorKind>,
    ) -> Result<BTreeMap<ContainerId, (Init, [String; 3])>, ErrorKind> {
        let mut members = all(paths.iter().map(|paths| self.member(paths))).await?;
        if members[0].spec.deploy.options.group.is_some() {
            self.check_whole(&deploys(&members))?;
        }
        members.retain(|member| member.found.state == State::Running);
        let freezes = members.iter().map(|Member { found, spec, paths, .. }| {
            self.work_dir(paths.container).make()?;
            preflight::refuse(Vec::from_iter(self.hook_mount(paths.container, found)))?;
            let (found, dir) = (found.clone(), paths.dir.clone());
            Ok(Freeze {
                containers: self,
                found,
                deploy: &spec.deploy,
                terms,
                mounts: Vec::new(),
                dir,
                shared: Default::default(),
            })
        });
        let freezes = freezes.collect::<Result<Vec<_>, ErrorKind>>()?;
        let (_quiet, checked) = self.ready_to_dump(&members, &freezes).await?;
        if members.is_empty() { Err(ErrorKind::NotRunning) } else { begin() }?;
        let jobs =
            all(freezes.iter().zip(checked).map(|(freeze, (init, found))| freeze.prepare_dump(init, found))).await?;
        let captured = self.capture_group(&members, &freezes, jobs).await?;
        Ok(members
            .iter()
            .zip(captured)
            .map(|(one, its)| (one.paths.container, (its.init, its.stdio.streams())))
            .collect())
    }

    /// Freezes and dumps the members. After a failure that may pass, all run for a moment and are dumped again.
    async fn capture_group(
        &self,
        members: &[Member<'_>],
        freezes: &[Freeze<'_>],
        mut jobs: Vec<DumpJob>,
    ) -> Result<Vec<Captured>, ErrorKind> {
        let inits: Vec<_> = jobs.iter().map(|job| job.init).collect();
        let networks: BTreeMap<_, _> =
            freezes.iter().enumerate().map(|(index, freeze)| (freeze.deploy.address, index)).collect();
        let mut attempt = 1;
        loop {
            all(networks.values().map(|index| freezes[*index].finish_handshakes(inits[*index]))).await?;
            // The downtime begins.
            let started = Instant::now();
            all(networks.keys().map(|address| self.hold_packets(*address))).await?;
            let cause = match self.dump_group(members, freezes, jobs, started).await {
                Err(cause) if attempt < ATTEMPTS.0 && started.elapsed() < FAILED_SLOWLY && may_pass(&cause) => cause,
                last => return last,
            };
            tracing::info!(%cause, attempt, "the dump of a group failed: trying again");
            all(members.iter().zip(inits.clone()).map(|(member, init)| {
                let work_dir = self.work_dir(member.paths.container);
                on_thread(move || dump::resume(&work_dir, init))
            }))
            .await?;
            self.hold_loopback(&deploys(members), false).await?;
            all(networks.keys().map(|address| self.routes.set(*address, NextHop::Here).err_into())).await?;
            tokio::time::sleep(ATTEMPTS.1).await;
            let checked = all(freezes.iter().map(Freeze::preflight)).await?;
            jobs = all(freezes
                .iter()
                .zip(checked)
                .map(|(freeze, (init, databases))| freeze.prepare_dump(init, databases)))
            .await?;
            attempt += 1;
        }
    }

    async fn dump_group(
        &self,
        members: &[Member<'_>],
        freezes: &[Freeze<'_>],
        jobs: Vec<DumpJob>,
        started: Instant,
    ) -> Result<Vec<Captured>, ErrorKind> {
        // A request between members over a UNIX socket ends soon, now that no client's arrives.
        if jobs.iter().any(|job| !job.backlogs.is_empty()) {
            refuse_shared(members, true).await?;
        }
        let jobs = all(jobs.into_iter().map(|job| on_thread(move || job.freeze()))).await?;
        self.hold_loopback(&deploys(members), true).await?;
        let frozen_ms = millis(started).0;
        let dumps = all(members
            .iter()
            .zip(freezes)
            .zip(jobs)
            .map(|((member, freeze), job)| freeze.run(job, started).map_err(|cause| member.blame(cause))));
        let (shared, dumped) = tokio::join!(refuse_shared(members, false), dumps);
        tracing::debug!(frozen_ms, dumped_ms = millis(started).0, "group.dumped");
        let addresses: Vec<_> = members.iter().map(|member| member.spec.deploy.address).collect();
        let networks = by_network(addresses.into_iter().zip(shared.and(dumped)?.into_iter().enumerate()));
        let captured = all(networks.map(|dumps| add_connections(freezes, dumps))).await?;
        Ok(BTreeMap::from_iter(captured.into_iter().flatten()).into_values().collect())
    }

    /// Waits until no member's connections are being read, as after a restart: a member that ran would reset them.
    pub(in crate::containers) async fn await_connection_readers(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let Some(group) = deploy.group_key().filter(|_| deploy.shares_network()) else { return Ok(()) };
        let work_dirs: Vec<_> = self.members_of(&group).into_keys().map(|member| self.work_dir(member)).collect();
        on_thread(move || {
            work_dirs.iter().for_each(connections::await_helper);
            Ok(())
        })
        .await
    }
}

/// Reads the connections of the members in one network namespace. Each dump comes with the index of its freeze.
async fn add_connections(
    freezes: &[Freeze<'_>],
    mut dumps: Vec<(usize, (Captured, ConnectionSurvey))>,
) -> Result<Vec<(usize, Captured)>, ErrorKind> {
    // Any member's reading includes all closed connections, so those with nothing else need no reading of their own.
    dumps.sort_by_cached_key(|(_, (_, survey))| survey.has_only_closed());
    let mut captured = Vec::new();
    for (index, (one, survey)) in dumps {
        let is_read = !captured.is_empty() && survey.has_only_closed();
        captured.push((index, if is_read { one } else { freezes[index].add_connections(one, survey).await? }));
    }
    Ok(captured)
}

pub(super) fn deploys<'a>(members: &'a [Member<'_>]) -> Vec<&'a Deploy> {
    members.iter().map(|member| &member.spec.deploy).collect()
}

fn no_stdio() -> Stdio {
    Stdio::Plain(NO_STDIO.map(str::to_owned))
}

/// Begins the checkpoint directory of a member that has exited.
fn note_exit(member: &Member<'_>) -> Result<(), ErrorKind> {
    let State::Ended { code } = member.found.state else { return Err(ErrorKind::NotRunning) };
    checkpoint_dir::begin(&member.paths.dir)?;
    checkpoint_dir::write_exit_code(&member.paths.dir, code)
}

fn longest(times: &[Frozen]) -> Frozen {
    let of = |part: fn(&Frozen) -> Millis| times.iter().map(part).max().unwrap_or(Millis(0));
    Frozen { stop_ms: of(|one| one.stop_ms), copy_ms: of(|one| one.copy_ms) }
}

/// Refuses members that share a kernel object. If they run, it `waits` for that to pass.
async fn refuse_shared(members: &[Member<'_>], waits: bool) -> Result<(), ErrorKind> {
    let roots: Vec<_> =
        members.iter().filter_map(|member| Some((member.spec.deploy.name.clone(), member.found.pid?))).collect();
    preflight::refuse(find_shared(roots, waits).await?)
}

/// The kernel objects that members share, by the members' names and first processes.
pub(super) async fn find_shared(roots: Vec<(String, u32)>, waits: bool) -> Result<Vec<Obstacle>, ErrorKind> {
    let look = move || {
        let trees = roots.iter().map(|(name, pid)| Ok((name.clone(), Tree::of(*pid)?)));
        Ok(shared_objects(&trees.collect::<Result<Vec<_>, ErrorKind>>()?))
    };
    on_thread(move || if waits { preflight::await_transient(look) } else { look() }).await
}
