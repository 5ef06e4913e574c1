//! Takes a backup's checkpoint to the local disk.
//!
//! Invariant: a sleeper's checkpoint is part of it, and is copied outside the group's queue, so that no waking waits for it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use godwit_api::error::{ApiProblem, Kind};
use godwit_config::storage::layout::HANDOFFS;
use godwit_containers::ErrorKind;
use godwit_containers::containers::DiskOps;
use godwit_containers::disk::free_bytes;
use godwit_containers::migration::saved::export::local_session;
use godwit_containers::migration::saved::{Saved, Saver};
use godwit_containers::traits::ProtectionOps;
use godwit_layer::{LayerError, Mirror, SessionError};
use godwit_ledger::state::State;
use godwit_os::disk::measure_tree;
use godwit_protocol::ContainerId;
use godwit_protocol::container::Kind as ContainerKind;
use godwit_protocol::sleep::Phase;

use super::manifest::VOLUMES;
use super::{Backups, LocalCopy, Setback, Stopped, blocking, local};
use crate::activity::Request;
use crate::loop_core::LoopCore;
use crate::problem::engine;

/// The most sleeps of a group whose copies are discarded because it has woken.
const SLEEPS_MAX: usize = 3;

const POLL: Duration = Duration::from_millis(200);

/// The room that a pack leaves on its disk.
const SPARE_BYTES: u64 = 256 << 20;

/// A checkpoint on the local disk.
pub struct Captured {
    pub saved: Saved,
    pub copy: LocalCopy,
    /// The ledger's state of that time.
    pub state: State,
    /// The nonce of the sleep that it is of.
    pub sleep: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Files,
    Memory,
    Sleeper(u64),
}

type Copied = Result<(Saved, LocalCopy), Stopped>;

/// The outcome of a turn in the group's queue.
enum Turn {
    Awake(Box<Copied>),
    Asleep(u64),
}

impl Backups {
    /// The nonce of a container's sleep.
    pub(super) fn sleep_of(&self, container: &ContainerId) -> Option<u64> {
        self.context.sleepers().of(container).filter(|sleep| sleep.phase == Phase::Asleep).map(|sleep| sleep.nonce)
    }

    pub async fn capture(self: &Arc<Self>, container: ContainerId, with_memory: bool) -> Result<Captured, Stopped> {
        self.check_room(container).await?;
        let mut captured = self.copy_between_sleeps(container, with_memory).await?;
        // Outside the group's queue.
        let sync =
            move || captured.copy.mirrors.values_mut().try_for_each(Mirror::sync).map(|()| captured).map_err(local);
        Ok(blocking(sync).await?)
    }

    async fn copy_between_sleeps(
        self: &Arc<Self>,
        container: ContainerId,
        with_memory: bool,
    ) -> Result<Captured, Stopped> {
        let mut copy: Option<(u64, Copied)> = None;
        for sleeps in 0..=SLEEPS_MAX {
            let (turn, state) = self.save_unless_asleep(container, with_memory).await?;
            copy = match (turn, copy) {
                (Turn::Awake(saved), _) => {
                    return saved.map(|(saved, copy)| Captured { saved, copy, state, sleep: None });
                }
                // Only a later turn proves that no waking, move or removal has touched the files during the copy.
                (Turn::Asleep(nonce), Some((copied, saved))) if copied == nonce => {
                    return saved.map(|(saved, copy)| Captured { saved, copy, state, sleep: Some(nonce) });
                }
                (Turn::Asleep(_), _) if sleeps == SLEEPS_MAX => break,
                (Turn::Asleep(nonce), _) => {
                    let members = state.group_members(&container);
                    // The next turn then keeps the group from falling asleep again before it is copied.
                    let waking = async {
                        while self.sleep_of(&container) == Some(nonce) {
                            tokio::time::sleep(POLL).await;
                        }
                    };
                    tokio::select! {
                        saved = self.save(&members, Content::Sleeper(nonce)) => Some((nonce, saved)),
                        () = waking => None,
                    }
                }
            };
        }
        Err(ApiProblem::new(Kind::Conflict, "the container has woken during each copy").remedy("try again").into())
    }

    async fn save_unless_asleep(
        self: &Arc<Self>,
        container: ContainerId,
        with_memory: bool,
    ) -> Result<(Turn, State), ApiProblem> {
        let this = Arc::clone(self);
        let begin = move |core: &mut LoopCore| {
            let claim = core.claim(container, Request::BackUp)?;
            let state = core.ledger.state().clone();
            let is_stateful =
                state.container(&container).is_some_and(|it| it.register.profile.kind == ContainerKind::Stateful);
            let content = if with_memory && is_stateful { Content::Memory } else { Content::Files };
            Ok::<_, ApiProblem>(core.in_turn(claim, async move {
                let turn = match this.sleep_of(&container) {
                    Some(nonce) => Turn::Asleep(nonce),
                    None => Turn::Awake(Box::new(this.save(&state.group_members(&container), content).await)),
                };
                Ok((turn, state))
            }))
        };
        self.event_loop.core(begin).await??.wait().await
    }

    /// Refuses a copy that cannot fit, before it fills the disk or freezes the container.
    async fn check_room(&self, container: ContainerId) -> Result<(), ApiProblem> {
        let members = self.context.ledger.borrow().group_members(&container);
        // Another container that the engine cannot inspect must not prevent this backup.
        let mut files = self.context.runtime.container_files().await.unwrap_or_default();
        files.retain(|its| members.contains(&its.container));
        let measure = move || {
            let (mut volumes, mut packed) = (0, 0);
            for (its, tree) in files.iter().flat_map(|its| its.trees().map(move |tree| (its, tree))) {
                *(if its.volumes.contains(tree) { &mut volumes } else { &mut packed }) += measure_tree(tree).bytes;
            }
            Ok((volumes, packed))
        };
        let (volumes, packed): (u64, u64) = blocking(measure).await?;
        // All but the volumes is in the pack, and then in `state/`.
        let lacking =
            volumes.saturating_sub(members.first().map_or(0, |leader| self.kept_volume_bytes(leader))) + 2 * packed;
        let (needed, free) = (lacking + SPARE_BYTES, free_bytes(&self.context.config.data_dir).map_err(local)?);
        if free >= needed {
            return Ok(());
        }
        Err(local(std::io::Error::other(format!("they need {} MiB, and {} MiB are free", needed >> 20, free >> 20))))
    }

    async fn save(self: &Arc<Self>, members: &[ContainerId], content: Content) -> Copied {
        let (leader, runtime) = (members[0], &self.context.runtime);
        let mut copy = self.take_copy(leader).await?;
        let (this, sleep) = (Arc::clone(self), if let Content::Sleeper(nonce) = content { Some(nonce) } else { None });
        let scratch = Arc::clone(&copy.scratch);
        let is_wanted = move || {
            // The thread that saves outlives a caller that gives up, and the directory is removed after both.
            let _writes_there = &scratch;
            sleep.is_none() || this.sleep_of(&leader) == sleep
        };
        let (sender, receiving) = local_session(&copy.pack(), is_wanted).map_err(local)?;
        let (volumes, known) = (copy.files().join(VOLUMES), std::mem::take(&mut copy.mirrors));
        let saver = Saver::new(sender).with_followers(&members[1..]).for_backup(volumes, known);
        saver.state().only_asleep = sleep.is_some();
        let _standby =
            OptionFuture::from((content == Content::Memory).then(|| self.protector.pause_copies(leader))).await;
        let dir = self.context.config.run_dir.join(HANDOFFS).join(format!("backup-{:08x}", rand::random::<u32>()));
        let saved = match runtime.save(leader, saver.clone(), dir.clone(), content != Content::Files).await {
            Err(error) if matches!(error.cause, ErrorKind::AlreadyRan { .. }) => {
                runtime.save_stopped(leader, saver.clone(), dir).await
            }
            saved => saved,
        };
        if let Err(ErrorKind::Session(SessionError::Layer(full @ LayerError::Full(_)))) =
            saved.as_ref().map_err(|it| &it.cause)
        {
            return Err(local(full).into());
        }
        let saved = saved.map_err(|error| match engine(error) {
            problem if content == Content::Memory && problem.kind == Kind::Failed => Stopped {
                setback: Setback::Memory,
                problem: problem
                    .remedy("a backup without the memory saves its files; `godwit check` names the obstacles"),
            },
            problem => problem.into(),
        });
        blocking(move || {
            let committed = saved.as_ref().map_or(Ok(0), |saved| saver.commit(Some(saved.root), &[]));
            copy.mirrors = saver.into_mirrors();
            // A full disk shows at the sender only as a broken pipe.
            let received = receiving.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            received.and(committed).map_err(local)?;
            if saved.is_ok() {
                copy.retain(VOLUMES, |name| copy.mirrors.contains_key(name)).map_err(local)?;
            }
            Ok(saved.map(|saved| (saved, copy)))
        })
        .await?
    }
}
