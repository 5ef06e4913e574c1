//! Shows the mesh's rules version and parameters, and approves and submits amendments to them.

use godwit_protocol::parameters::{DEFINITIONS, Definition};
use godwit_protocol::record::amendment::{Amendment, MeshChange, MeshProposal};
use godwit_protocol::record::membership::Member;
use godwit_protocol::version::{NEWEST_RULES, Software};
use godwit_protocol::{Message, RecordId, Signed};

use crate::api::error::{ApiProblem, Kind};
use crate::api::request::Reply;
use crate::api::view::{MeshView, OutdatedView, ParameterView};
use crate::clock::now;
use crate::daemon::{Fatal, Host};

impl Host {
    pub(super) fn mesh(&self) -> MeshView {
        let (state, members) = (self.ledger.state(), self.snapshot().members());
        let set = state.parameters();
        let known = DEFINITIONS.iter().map(|known| ParameterView {
            key: known.key.to_owned(),
            value: set.get(known.key).map_or_else(|| known.default_text(), ToString::to_string),
            set: set.get(known.key).is_some(),
            help: Some(format!("{}; {}", known.help, known.range_text())),
        });
        let unknown = set.iter().filter(|(key, _)| Definition::of(key.as_str()).is_none());
        let unknown = unknown.map(|(key, value)| ParameterView {
            key: key.to_string(),
            value: value.to_string(),
            set: true,
            help: None,
        });
        MeshView {
            mesh: state.mesh(),
            rules: state.rules(),
            newest_rules: NEWEST_RULES,
            epoch: members.epoch,
            approvals_needed: members.approvals_needed,
            validator: state.validators().contains(&self.me),
            parameters: known.chain(unknown).collect(),
            outdated: self.outdated(NEWEST_RULES),
        }
    }

    /// The members that are not known to support a rules version.
    fn outdated(&self, rules: u16) -> Vec<OutdatedView> {
        let (state, now) = (self.ledger.state(), now());
        let needed = state.needed_for_upgrade();
        let view = |member: &Member| {
            let software = self.site.announced(now, &member.site).and_then(|announced| announced.get::<Software>());
            let reason = match software {
                Some(software) => format!("runs godwit {}", software.version),
                None if self.net.is_connected(&member.site) => "runs the first release, or has just started".to_owned(),
                None => "is not connected".to_owned(),
            };
            OutdatedView {
                site: member.site,
                name: member.name.to_string(),
                needed: needed.contains(&member.site),
                reason,
            }
        };
        state.members().filter(|member| !self.site.is_ready_for(now, &member.site, rules)).map(view).collect()
    }

    pub(super) fn approve_amendment(
        &self,
        proposal: MeshProposal,
        force: bool,
    ) -> Result<Signed<MeshProposal>, ApiProblem> {
        self.check_amendment(&proposal, force)?;
        self.sign_as_validator(proposal)
    }

    /// Checks again before it submits, because approvals may be hours old.
    pub(super) fn amend(&mut self, amendment: Amendment, force: bool, reply: Reply<RecordId>) -> Result<(), Fatal> {
        match self.check_amendment(&amendment.proposal, force) {
            Ok(()) => self.submit(Message::Amend(amendment), reply)?,
            Err(problem) => reply.send(Err(problem)),
        }
        Ok(())
    }

    fn check_amendment(&self, proposal: &MeshProposal, force: bool) -> Result<(), ApiProblem> {
        let state = self.ledger.state();
        let conflict = |text: String| ApiProblem::new(Kind::Conflict, text);
        state
            .check_mesh_change(&proposal.change)
            .map_err(|why| conflict(format!("the ledger would refuse it: {why}")))?;
        if proposal.epoch != state.membership_epoch() {
            let text = format!(
                "the proposal is for epoch {}, and the mesh is at {}",
                proposal.epoch,
                state.membership_epoch()
            );
            return Err(conflict(text).remedy("the members, rules or parameters have changed since: propose it again"));
        }
        if let Some(tag) = proposal.attributes.unknown_critical() {
            return Err(
                conflict(format!("the proposal has the unknown critical attribute {tag}")).remedy("upgrade godwit")
            );
        }
        match &proposal.change {
            _ if force => Ok(()),
            MeshChange::Abandon { site, .. } if *site == self.me || !self.is_away(site) => {
                Err(conflict(format!("{} is still heard", self.history.site(site)))
                    .remedy("wait until `godwit sites` shows it as away; `godwit drain` empties a site that is up"))
            }
            MeshChange::Abandon { .. } => Ok(()),
            MeshChange::Upgrade { rules } => {
                let blocking: Vec<OutdatedView> =
                    self.outdated(*rules).into_iter().filter(|site| site.needed).collect();
                if blocking.is_empty() { Ok(()) } else { Err(OutdatedView::problem(&blocking, *rules)) }
            }
            MeshChange::Parameters(settings) => {
                let mut set = settings.iter().filter(|setting| setting.value.is_some());
                match set.find(|setting| Definition::of(setting.key.as_str()).is_none()) {
                    Some(unknown) => Err(conflict(format!("this godwit knows no parameter `{}`", unknown.key))
                        .remedy("`godwit mesh show` lists the parameters; --force sets one of a later release")),
                    None => Ok(()),
                }
            }
        }
    }
}
