//! The notes of `health` on ephemeral sites: those that the mesh cannot remove, and this site if it may have been removed.

use godwit_api::view::Problem;
use godwit_ledger::ephemeral::Removal;
use godwit_protocol::SiteId;

use super::tell;
use crate::snapshot::Snapshot;

impl Snapshot {
    pub fn judge_ephemeral_sites(&self, is_away: impl Fn(&SiteId) -> bool) -> Vec<Problem> {
        if !self.standing.is_cut_off {
            return self.state.ephemeral_sites().filter(is_away).filter_map(|site| self.why_kept(&site)).collect();
        }
        Vec::from_iter(self.state.is_ephemeral(&self.me).then(|| {
            tell(
                "this site is ephemeral, so the mesh may have removed it while it was away",
                "if `godwit sites` at another site does not list it, run `godwit join` here again",
            )
        }))
    }

    fn why_kept(&self, site: &SiteId) -> Option<Problem> {
        let name = self.history.site(site);
        let (reason, command) = match Removal::of(&self.state, site) {
            Removal::Owns(containers) => {
                let names: Vec<String> = containers.iter().map(|id| self.history.container(id)).collect();
                (format!("it owns {}", names.join(", ")), "abandon")
            }
            Removal::KeepsData => ("it may have the only copy of a volume or a checkpoint".to_owned(), "member remove"),
            Removal::Abandon | Removal::Remove => return None,
        };
        Some(tell(
            format!("the ephemeral site {name} is away, and stays in the mesh while {reason}"),
            format!("standbys and fleets take over what they can; to give up the rest: godwit {command} {name}"),
        ))
    }
}
