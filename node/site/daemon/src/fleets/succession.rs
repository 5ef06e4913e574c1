//! Recognises a fleet that has passed to an operator key which this site's root has not accepted.

use godwit_daemon_core::context::SiteContext;
use godwit_ledger::fleet::Fleet;
use godwit_ledger::state::State;
use godwit_protocol::OperatorId;
use godwit_protocol::operator::Realm;
use godwit_protocol::record::trust::KeyReplacement;

/// Whether a fleet's home declares its key as the successor of this site's, without the consent of this site's root. Any site that
/// had a mandate can declare a successor, also after its revocation.
pub(super) fn has_unaccepted_heir(context: &SiteContext, state: &State, fleet: &Fleet) -> bool {
    let home = fleet.home();
    let (Realm::Operator(key), Some(declared)) = (home.realm(), state.declaration(&home.site)) else { return false };
    is_unaccepted(key, &declared.replaced, context.own_operator(), &context.operator.replaced)
}

/// Former keys count too, because the thief of a key may declare another successor than the one that the root has accepted.
fn is_unaccepted(
    key: OperatorId,
    declared: &[KeyReplacement],
    own: Option<OperatorId>,
    accepted: &[KeyReplacement],
) -> bool {
    let follow = KeyReplacement::follow;
    let mut keys = accepted.iter().map(|one| one.old).chain(own);
    keys.any(|ours| follow(declared, ours) == key && follow(accepted, ours) != follow(accepted, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_successor_that_the_root_has_accepted_inherits_the_operators_fleets() {
        let key = |n: u8| OperatorId([n; 32]);
        let chain = |pairs: Vec<(u8, u8)>| -> Vec<_> {
            pairs.into_iter().map(|(old, new)| KeyReplacement { old: key(old), new: key(new) }).collect()
        };
        for (case, home, declared, own, accepted, is_refused) in [
            ("the same operator", 1, vec![], Some(1), vec![], false),
            ("another operator's replacement", 8, vec![(7, 8)], Some(1), vec![], false),
            ("not accepted", 9, vec![(1, 9)], Some(1), vec![], true),
            ("not accepted, in two steps", 9, vec![(1, 8), (8, 9)], Some(1), vec![], true),
            ("accepted", 2, vec![(1, 2)], Some(2), vec![(1, 2)], false),
            ("accepted, before the new mandate", 2, vec![(1, 2)], None, vec![(1, 2)], false),
            ("the home is behind", 2, vec![(1, 2)], Some(3), vec![(1, 2), (2, 3)], false),
            ("a rival successor", 9, vec![(1, 9)], Some(2), vec![(1, 2)], true),
        ] {
            assert_eq!(
                is_unaccepted(key(home), &chain(declared), own.map(key), &chain(accepted)),
                is_refused,
                "{case}"
            );
        }
    }
}
