//! Which blocks a site keeps, and whether enough sites keep all.

use godwit_api::view::Problem;
use godwit_config::Config;
use godwit_ledger::block::Height;
use godwit_ledger::state::State;
use godwit_ledger::store::MIN_RETAINED;
use godwit_protocol::SiteId;
use godwit_protocol::version::BoundedHistory;

/// With fewer archives, the loss of one disk ends audits from the genesis.
const ENOUGH_ARCHIVES: usize = 2;

/// The setting `retain`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    blocks: Option<u64>,
    spares_validators: bool,
}

impl Retention {
    pub const fn of(config: &Config) -> Self {
        Self { blocks: config.retain, spares_validators: config.validators_retain_all }
    }

    /// The number of newest blocks that a site keeps now; none for all.
    pub fn blocks(self, state: &State, me: &SiteId) -> Option<u64> {
        self.blocks.filter(|_| !(self.spares_validators && state.validators().contains(me)))
    }

    /// Whether a site whose first stored block is `base` has all blocks, and keeps them.
    pub fn is_archive(self, state: &State, me: &SiteId, base: Height) -> bool {
        self.blocks(state, me).is_none() && base <= Height(1)
    }
}

/// The warning about too few archives, once the ledger is long enough for a site to drop blocks. `announced` gives, of the members
/// that are up, what each has announced.
pub(super) fn too_few_archives(
    state: &State,
    announced: impl Iterator<Item = Option<BoundedHistory>>,
) -> Option<Problem> {
    let (bounded, archives): (Vec<_>, Vec<_>) = announced.partition(Option::is_some);
    let problem = match archives.len() {
        _ if state.height().0 < MIN_RETAINED || bounded.is_empty() || archives.len() >= ENOUGH_ARCHIVES => return None,
        0 => "no site that is up keeps the whole ledger, so it cannot be audited from its genesis",
        _ => "only one site that is up keeps the whole ledger",
    };
    let remedy = "run `godwit follow` on another machine, or join a site with `retain = \"all\"`";
    Some(Problem { problem: problem.to_owned(), remedy: Some(remedy.to_owned()) })
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, register, site};
    use godwit_protocol::Message;
    use godwit_protocol::record::register::Retire;

    use super::*;

    #[test]
    fn auto_bounds_the_history_of_members_and_not_of_validators() {
        let (state, auto) = (Mesh::new().state, Retention { blocks: Some(9_000), spares_validators: true });
        assert_eq!([0, 4].map(|n| auto.blocks(&state, &site(n))), [None, Some(9_000)]);
        assert_eq!([1, 2].map(|base| auto.is_archive(&state, &site(0), Height(base))), [true, false]);
        assert_eq!(Retention { spares_validators: false, ..auto }.blocks(&state, &site(0)), Some(9_000));
    }

    #[test]
    fn too_few_archives_are_reported_once_blocks_can_be_dropped() {
        let warns = |state: &State, archives, bounded| {
            let all = std::iter::repeat_n(None, archives).chain(std::iter::repeat_n(Some(BoundedHistory), bounded));
            too_few_archives(state, all).is_some()
        };
        let mesh = Mesh::new();
        let mut state = mesh.state.clone();
        assert!(!warns(&state, 1, 3));
        for sequence in 1..=MIN_RETAINED {
            let (register, now) = (register(1), state.time().after(godwit_protocol::Millis(1)));
            let retire = Message::Retire(Retire { container: register.container });
            let record =
                mesh.sign_as(0, sequence, now, if sequence % 2 == 1 { Message::Register(register) } else { retire });
            state = godwit_ledger::rules::build(&state, site(0), now, [record]).1.state;
        }
        assert_eq!(
            [(0, 3), (1, 3), (2, 3), (1, 0)].map(|(all, bounded)| warns(&state, all, bounded)),
            [true, true, false, false]
        );
    }
}
