//! Repeats the last dump in the checkpoints of an idle container, which is then neither frozen nor written to the standby's disk.
//!
//! Two dumps of the same processes always differ in their clocks, so the kernel's counters decide what is idle. The repetition
//! names the instant of the dump, as a sleeper's checkpoint does, and a restore advances the clocks and timers from there.
//!
//! Invariant: a dump is repeated only with the files that were read in its freeze.

use std::time::{Duration, Instant};

use godwit_checkpoint::criu::Tree;
use godwit_checkpoint::criu::elapsed::mark_calls;
use godwit_checkpoint::inventory::{Carried, Idleness, Surroundings};
use godwit_layer::{Moment, SessionError};
use godwit_options::clock::now;
use godwit_pack::write_directory;

use super::{CheckedMember, SaveJob, add_root};
use crate::ErrorKind;
use crate::containers::checkpoint_dir::{self, IMAGES};
use crate::exec::SessionWatch;
use crate::migration::preflight::has_sysv_objects;
use crate::migration::saved::{LastDump, Saved, SaverState};
use crate::migration::slept::SleepStart;

/// The age at which a dump is replaced in any case. No counter shows what a session of `docker exec` changes without waking a
/// thread, such as a mapped tmpfs file or the content of a FIFO that nobody reads.
const AGE_MAX: Duration = Duration::from_secs(3600);

/// Begins to watch frozen members; none if their idleness cannot be told. The result still lacks the children of their nodes.
pub(super) fn watch(
    members: &[CheckedMember<'_>],
    trees: &[&Tree],
    (surroundings, sessions): (Vec<Surroundings>, Vec<SessionWatch>),
    carried: &[Carried],
) -> Option<LastDump> {
    let mut processes = Vec::new();
    for (((one, tree), surroundings), carried) in members.iter().zip(trees).zip(surroundings).zip(carried) {
        mark_calls(&one.member.dir.join(IMAGES), tree).ok()?;
        processes.push((one.init, Idleness::begin(tree, surroundings)?, carried.clone()));
    }
    Some(LastDump { since: SleepStart::now(), at: Instant::now(), processes, sessions, children: Vec::new() })
}

impl SaveJob {
    /// A checkpoint of this instant with the last dump; none if the container has changed since.
    pub(super) fn repeat_if_idle(&self, saver: &mut SaverState, last: &LastDump) -> Result<Option<Saved>, ErrorKind> {
        let (taken, running) = (now(), self.running());
        // No counter shows a change of a System V object.
        let is_idle = last.at.elapsed() < AGE_MAX
            && last.sessions.iter().all(SessionWatch::is_quiet)
            && running.iter().map(|(_, init)| init).eq(last.processes.iter().map(|(init, ..)| init))
            && last.children.iter().flat_map(|children| &children[1..]).all(|id| saver.sender.has(id))
            && last
                .processes
                .iter()
                .all(|(init, idleness, _)| idleness.lasts() && matches!(has_sysv_objects(init.pid), Ok(false)));
        if !is_idle || !has_same_files(saver, last)? {
            return Ok(None);
        }
        self.members.iter().try_for_each(|one| self.describe(one, saver, Some(&last.since)))?;
        for ((member, _), (.., carried)) in running.iter().zip(&last.processes) {
            checkpoint_dir::write_carried(&member.dir, carried)?;
        }
        let mut children = last.children.clone();
        for (member, children) in self.members.iter().zip(&mut children) {
            children[0] = write_directory(&mut saver.sender, &member.dir).map_err(ErrorKind::Pack)?;
        }
        let root = add_root(&mut saver.sender, &children).map_err(ErrorKind::Pack)?;
        Ok(Some(Saved { root, taken, frozen: Duration::ZERO, files: self.digest_of_files(saver) }))
    }
}

fn has_same_files(saver: &mut SaverState, last: &LastDump) -> Result<bool, ErrorKind> {
    // Only a round of the first kind spares later ones the reading of a file.
    match saver.round_of_files(Moment::Running).and_then(|_| saver.round_of_files(Moment::Stopped)) {
        Ok(_) => {}
        Err(lost @ ErrorKind::Session(SessionError::Lost(_))) => return Err(lost),
        // A file has changed during the scan, or the complete checkpoint will report the cause.
        Err(_) => return Ok(false),
    }
    for (member, children) in saver.members.iter_mut().zip(&last.children) {
        if member.finish_trees(&mut saver.sender).map_err(ErrorKind::Pack)? != children[1] {
            return Ok(false);
        }
    }
    Ok(true)
}
