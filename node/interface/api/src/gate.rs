//! The gate's one message, which the daemon and its clients share.

use godwit_protocol::version::awaits_upgrade;

use crate::error::{ApiProblem, Kind};

/// Refuses a change in a mesh under these rules, if it [awaits its upgrade](awaits_upgrade).
///
/// # Errors
/// The problem that names `godwit upgrade`.
pub fn check(rules: u16) -> Result<(), ApiProblem> {
    if !awaits_upgrade(rules) {
        return Ok(());
    }
    let error = format!("the mesh follows rules {rules}, under which this release only keeps its containers running");
    Err(ApiProblem::new(Kind::Conflict, error).remedy("run `godwit upgrade`"))
}
