//! The sites and vehicles whose release is older than 0.4.0. Such a site gets no commands, and `health` names both kinds.

use std::collections::BTreeMap;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Problem;
use godwit_protocol::version::{OLDEST_PEER_RULES, Software};
use godwit_protocol::{ClientId, SiteId};

use crate::snapshot::Snapshot;

impl Snapshot {
    /// Says that a site is too old, if it is heard and is so.
    fn old_release(&self, site: &SiteId) -> Option<String> {
        let peer = self.observed.sites.get(site).filter(|_| *site != self.me)?;
        let release = match peer.attributes.as_ref().and_then(|attributes| attributes.get::<Software>()) {
            Some(software) if peer.announces && software.is_too_old() => format!("godwit {}", software.version),
            // Under later rules, a site that gossips without an announcement has only just started.
            None if peer.resources.is_some() && self.state.rules() < OLDEST_PEER_RULES => {
                "a godwit that announces no version".to_owned()
            }
            _ => return None,
        };
        let name = self.history.site(site);
        Some(format!("{name} runs {release}, and a site before 0.4.0 gets no containers and no commands"))
    }

    /// Refuses a command for a site that has announced a release that is too old. One that announces none has no stream for commands.
    pub fn check_takes_commands(&self, site: &SiteId) -> Result<(), ApiProblem> {
        let announces = self.observed.sites.get(site).is_some_and(|peer| peer.announces);
        self.old_release(site).filter(|_| announces).map_or(Ok(()), |why| {
            Err(ApiProblem::new(Kind::Conflict, why).remedy("upgrade godwit there, or run the command at that site"))
        })
    }

    /// The notes on sites and vehicles that are too old. `client_rules` are the newest rules of the vehicles that this site has heard.
    pub fn judge_releases(&self, client_rules: &BTreeMap<ClientId, u16>) -> Vec<Problem> {
        let sites = self.state.members().filter_map(|member| self.old_release(&member.site));
        let sites = sites.map(|problem| Problem { problem, remedy: Some("upgrade godwit there".to_owned()) });
        let is_old = |client: &ClientId| client_rules.get(client).is_some_and(|rules| *rules < OLDEST_PEER_RULES);
        let old = self.state.clients().filter(|(client, _)| is_old(client));
        let names: Vec<String> = old.map(|(_, known)| known.name.to_string()).collect();
        let vehicles = (!names.is_empty()).then(|| Problem {
            problem: format!(
                "these vehicles run a godwit-client before 0.4.0, whose packets pass, but which may learn of no new site or \
                 container: {}",
                names.join(", ")
            ),
            remedy: Some("upgrade godwit-client on them".to_owned()),
        });
        sites.chain(vehicles).collect()
    }
}
