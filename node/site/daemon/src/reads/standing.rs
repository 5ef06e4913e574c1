//! The problem of a site that its own ledger does not list as a member.

use std::path::Path;

use godwit_api::view::Problem;
use godwit_config::storage::layout::LEFT;
use godwit_daemon_core::snapshot::Snapshot;

const REJOIN: &str = "run `godwit invite` at a site of the mesh, and `godwit join` here";

/// The ledger alone cannot tell a site that has left from one that has joined again and lags, so the file [`LEFT`] decides.
pub(super) fn no_member(snapshot: &Snapshot, data: &Path) -> Option<Problem> {
    if snapshot.state.member(&snapshot.me).is_some() {
        return None;
    }
    let (mesh, height) = (&snapshot.state.founding().name, snapshot.state.height().0);
    let (problem, remedy) = if data.join(LEFT).exists() {
        (
            format!("this site has left the mesh {mesh}"),
            format!("to join again, {REJOIN}; `godwit up` says how to found a new mesh"),
        )
    } else {
        (
            format!("this site is no member of the mesh {mesh}, by its ledger up to block {height}"),
            format!("after `godwit join`, wait until it has fetched its admission; after a removal, {REJOIN}"),
        )
    };
    Some(Problem { problem, remedy: Some(remedy) })
}
