//! Named volumes: the containers that users deploy draw theirs from a small pool, and sites move, delete and give up the kept ones,
//! each by its own view of the ledger. A checker holds that each volume has one site.

use std::collections::{BTreeMap, BTreeSet};

use godwit_ledger::block::Height;
use godwit_ledger::replica::Commit;
use godwit_ledger::state::{KeptVolume, State, VolumeStatus};
use godwit_protocol::attributes::Attributes;
use godwit_protocol::operator::Home;
use godwit_protocol::record::volume::{VolumeChange, VolumeStep};
use godwit_protocol::volume::{names_in, with_names};
use godwit_protocol::{Hash, Message, SiteId};

use super::World;
use crate::check::Violation;
use crate::marks::Mark;

const POOL: [&str; 3] = ["data", "logs", "cache"];

/// The sites of each volume. Those in use are read from the containers' attributes, and not from the ledger's index.
fn sites(state: &State, scope: Hash) -> BTreeMap<String, BTreeSet<SiteId>> {
    let mut sites = BTreeMap::<_, BTreeSet<_>>::new();
    for (id, known) in state.containers() {
        for name in names_in(state.container_attributes(id)) {
            sites.entry(name).or_default().insert(known.owner);
        }
    }
    for kept in state.volumes_kept_in(&[scope], None).into_iter().filter(|kept| kept.is_live()) {
        sites.entry(kept.name().to_owned()).or_default().insert(kept.entry.site);
    }
    sites
}

/// The attributes of a new container, with the first volume of the pool that its site may use.
pub(super) fn with_volume(state: &State, home: &Home) -> Attributes {
    let free = POOL.into_iter().find(|name| state.check_volume(&home.site, Some(home), None, name).is_ok());
    let names = Vec::from_iter(free.filter(|_| state.records_volumes()).map(str::to_owned));
    with_names(Attributes::default().with(home), &names).expect("one short name fits")
}

impl World {
    fn volume_scope(&self) -> Hash {
        State::operator_scope(self.mandate(self.hosts[0].id).author, None)
    }

    /// Runs each second. `state` is the site's provisional one, which may be far behind.
    pub(super) fn tend_volumes(&mut self, at: usize, state: &State) -> Result<(), Violation> {
        if self.now >= self.until || !self.hosts[at].alone.pending.is_empty() {
            return Ok(());
        }
        for kept in state.volumes_kept_in(&[self.volume_scope()], None) {
            self.draw_volume_step(at, kept).map_or(Ok(()), |step| self.write(at, kept.step(step)))?;
        }
        Ok(())
    }

    fn draw_volume_step(&mut self, at: usize, kept: &KeptVolume) -> Option<VolumeStep> {
        let (me, other) = (self.hosts[at].id, self.hosts[self.dice.index(self.hosts.len())].id);
        match (kept.status, kept.entry.site == me, self.dice.below(40)) {
            (VolumeStatus::Kept, true, 0..12) => Some(VolumeStep::Yield(other)),
            (VolumeStatus::Kept, true, 12) | (VolumeStatus::Moved | VolumeStatus::GivenUp, true, 0..20) => {
                Some(VolumeStep::Forget)
            }
            (VolumeStatus::Yielded(_), true, 0..12) => Some(VolumeStep::Abort),
            (VolumeStatus::Yielded(target), _, 0..20) if target == me => Some(VolumeStep::Receipt),
            (VolumeStatus::Kept | VolumeStatus::Lost, false, 0) => Some(VolumeStep::GiveUp(None)),
            _ => None,
        }
    }

    /// After each block every volume has one site, and none has ended without a record of its own.
    pub(super) fn check_volumes(&mut self, commit: &Commit) -> Result<(), Violation> {
        let (scope, before) = (self.volume_scope(), self.witness.state_at(Height(commit.state.height().0 - 1)));
        let (mut former, present) = (sites(before, scope), sites(&commit.state, scope));
        if let Some((name, sites)) = present.iter().find(|(_, sites)| sites.len() > 1) {
            return Err(Violation(format!("the volume {name} is at {sites:?}")));
        }
        for record in commit.committed.block.records.iter() {
            let Message::Volume(record) = &record.body.message else { continue };
            match &record.change {
                VolumeChange::Step(entry, VolumeStep::Forget | VolumeStep::GiveUp(_)) => {
                    drop(former.remove(entry.id.name.as_str()))
                }
                VolumeChange::Step(_, VolumeStep::Receipt) => self.mark(Mark::VolumeMoved),
                _ => {}
            }
        }
        let gone = former.keys().find(|name| !present.contains_key(*name));
        gone.map_or(Ok(()), |name| Err(Violation(format!("the volume {name} has no site any more"))))
    }
}
