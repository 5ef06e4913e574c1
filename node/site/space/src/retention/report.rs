//! Words the state of the mesh's history for `godwit health`.

use godwit_api::view::Problem;
use godwit_config::storage::archive::GivenUp;
use godwit_ledger::state::State;
use godwit_ledger::store::MIN_RETAINED;
use godwit_protocol::SiteId;

use crate::retention::Retention;
use crate::retention::plan::Room;

/// With fewer archives, the loss of one disk ends audits from the genesis.
const ENOUGH_ARCHIVES: usize = 2;

const ADD_ARCHIVE: &str = "run `godwit follow` on another machine, or join a site with `retain = \"all\"`";

fn problem(problem: String, remedy: &str) -> Problem {
    Problem { problem, remedy: Some(remedy.to_owned()) }
}

impl Retention {
    /// The problem of a mesh without an archive, and the note on one with too few. `is_archive` is what this site announces.
    pub fn judge_mesh(&self, state: &State, is_archive: bool) -> (Option<Problem>, Option<Problem>) {
        let known = self.known.lock();
        let (all, up) = (known.book.others.len() + usize::from(is_archive), known.up.len() + usize::from(is_archive));
        if !self.expects_archive {
            return (None, None);
        }
        if all == 0 {
            let what = "the mesh has no archive: no site is known to keep the whole ledger, so it cannot be audited from its genesis";
            let remedy = format!(
                "while a site still has all blocks, {ADD_ARCHIVE}. If the history is not needed, set `expect_archive = false`"
            );
            return (Some(problem(what.to_owned(), &remedy)), None);
        }
        if up >= ENOUGH_ARCHIVES || state.height().0 < MIN_RETAINED || all >= state.member_count() {
            return (None, None);
        }
        let name = |site: &SiteId| state.member(site).map_or_else(|| site.short(), |member| member.name.to_string());
        let off: Vec<_> = known.book.others.difference(&known.up).map(name).collect();
        let what = if up == 0 { "no site that is up keeps" } else { "only one site that is up keeps" };
        let note = match off.is_empty() {
            true => problem(format!("{what} the whole ledger"), ADD_ARCHIVE),
            false => problem(
                format!("{what} the whole ledger; archives that are off: {}", off.join(", ")),
                "bring them back",
            ),
        };
        (None, Some(note))
    }

    /// The notes on the blocks that an archive lacks, and on the ledger's room. Reads the disk.
    pub fn notes(&self) -> Vec<Problem> {
        let (room, base) = (self.room().ok(), self.pruner.base().0);
        let (known, mut notes) = (self.known.lock(), Vec::new());
        if !known.has_duty {
            let is_over = |room: &Room| room.limit.is_some_and(|limit| room.size > limit);
            if let Some(room) = room.filter(|room| is_over(room) && self.expects_archive && known.up.is_empty()) {
                let what =
                    format!("the ledger uses {} MB, more than its limit: no archive takes its blocks", room.size >> 20);
                notes.push(problem(
                    what,
                    "bring an archive up. If the history is not needed, set `expect_archive = false`",
                ));
            }
            return notes;
        }
        let (first, last) = (known.first_unstored(), base - 1);
        if first <= last {
            let what = match known.book.given_up.as_ref().filter(|given_up| given_up.last >= first) {
                Some(GivenUp { last: lost, why, .. }) if *lost < last => format!(
                    "this archive has given up the blocks {first} to {lost}: {why}. Later blocks up to {last} went to a backup store"
                ),
                Some(GivenUp { why, .. }) => format!("this archive has given up the blocks {first} to {last}: {why}"),
                None => format!("this archive lacks the blocks {first} to {last}"),
            };
            let cure = match &known.book.removed_store {
                Some(name) => format!(
                    "add the backup store `{name}` again; its password is in `backups.json`, which `godwit aside list` shows"
                ),
                None => "if another archive has them, add its backup store here, or run `godwit rebuild`".to_owned(),
            };
            let remedy = format!("{cure}. To end this site's duty as an archive, set `retain` to a number");
            notes.push(problem(what, &remedy));
        }
        if let Some(room) = room.filter(|room| room.is_filling() && (known.lacks_store || room.limit.is_none())) {
            let mut what =
                format!("the ledger uses {} MB of its disk, and {} MB are free", room.size >> 20, room.free >> 20);
            if let Some(limit) = room.limit {
                what += &format!("; without a backup store this archive grows beyond its limit of {} MB", limit >> 20);
            }
            let remedy = "give the ledger more room, or add a store with `godwit backup store add`: old blocks go there \
                          at `ledger_limit_mb` (docs/catching-up.md)";
            notes.push(problem(what, remedy));
        } else if let Some(store) = known.chosen.as_ref().filter(|_| known.is_store_on_own_disk)
            && room.is_some_and(|room| room.is_filling())
        {
            notes.push(problem(
                format!("the ledger fills its disk, and the store `{store}`, which takes its old blocks, is on that disk too"),
                "move the store's files to another disk, and mount that at the store's directory",
            ));
        }
        notes
    }
}
