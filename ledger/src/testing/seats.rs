//! Meshes under rules 4: sites with operators, three validators, and recoveries that the first survivor initiates.

use std::collections::BTreeSet;

use godwit_protocol::OperatorId;
use godwit_protocol::operator::{Home, Mandate};
use godwit_protocol::protection::{Protection, Recovery};
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::record::quorum_recovery::{Consent, RecoveryPlan};
use godwit_protocol::record::trust::{Declaration, TrustChange};

use super::failover::{seek, standby_bid};
use super::*;
use crate::light::validator_chain::ValidatorChain;
use crate::recover;

/// The numbers of two operators' keys.
pub const OURS: u8 = 20;
pub const THEIRS: u8 = 21;

/// The founding rules and operators of three validators, and whether two of them decide.
pub const TRIOS: [(u16, [u8; 3], bool); 3] =
    [(4, [OURS; 3], true), (3, [OURS; 3], false), (4, [OURS, OURS, THEIRS], false)];

pub fn operator(n: u8) -> OperatorId {
    key(n).verifying_key().into()
}

pub fn sites(numbers: &[u8]) -> BTreeSet<SiteId> {
    numbers.iter().copied().map(site).collect()
}

pub fn protect() -> Message {
    let protection = Some(Protection { recovery: Recovery::Resume, every: Millis(5_000) });
    FailoverChange::Protect { container: container(1), protection }.into()
}

impl Mesh {
    /// Site 0 founds a mesh at these rules, upgrades it to rules 4, and admits members. Site `n` commands for `operators[n]`.
    pub fn operated(rules: u16, operators: &[u8]) -> Self {
        let mut mesh = Self::new();
        (mesh.genesis.members, mesh.signers) = (List::first([member(0, Role::Validator)]), vec![0]);
        let mut mesh = mesh.at_rules(rules);
        if rules < 4 {
            mesh.agree(MeshChange::Upgrade { rules: 4 });
        }
        for (n, by) in (0..).zip(operators) {
            if n > 0 {
                mesh.put(n, Role::Member);
            }
            mesh.declare(n, *by, true);
        }
        mesh
    }

    /// Sites 0 to 2 are validators by their admins' decision, and site 3 is a member.
    pub fn trio(rules: u16, [a, b, c]: [u8; 3]) -> Self {
        let mut mesh = Self::operated(rules, &[a, b, c, a]);
        mesh.put(1, Role::Validator);
        mesh.put(2, Role::Validator);
        mesh
    }

    /// Site 0 protects a new container 1, and site 1 becomes its standby.
    pub fn with_protected(mut self) -> Self {
        self.say(0, self.registration(0, 1));
        self.say(0, protect());
        self.say(0, seek(&[1]));
        self.say(1, standby_bid(self.state.height(), false, 0));
        self
    }

    /// A site's registration of container `n`. Under rules 5 it has a home, with a tenant of its own because all have one name.
    pub fn registration(&self, by: u8, n: u8) -> Message {
        let home = Home { site: site(by), mandate: None, tenant: Some(Text::clipped(&format!("tenant-{n}"))) };
        let home = self.state.distrusts_strangers().then_some(home);
        Message::Register(register(n)).with_attributes(home.iter().fold(Attributes::default(), Attributes::with))
    }

    pub fn declare(&mut self, of: u8, by: u8, commands: bool) {
        let mandate = Signed::sign(&self.state.mesh(), &key(by), Mandate { site: site(of), commands }).unwrap();
        let declaration = Declaration { mandate: Some(mandate.into_signed()), ..Declaration::default() };
        self.say(of, TrustChange::Declare(declaration).into());
    }

    /// The validators' numbers.
    pub fn numbers(&self) -> Vec<u8> {
        (0..10).filter(|n| self.state.validators().contains(&site(*n))).collect()
    }

    /// Gives a site a role, with all validators' approval.
    pub fn put(&mut self, n: u8, role: Role) {
        self.decide(self.membership(self.state.membership_epoch(), Change::Put(member(n, role)), &self.numbers()));
    }

    /// Makes a change with all validators' approval.
    pub fn agree(&mut self, change: MeshChange) -> Vec<Event> {
        self.decide(self.amendment(change, &self.numbers()))
    }

    fn decide(&mut self, message: Message) -> Vec<Event> {
        self.proposer = self.numbers()[0];
        let author = self.numbers().into_iter().find(|n| self.state.is_eligible(&site(*n))).unwrap();
        let record = self.sign(author, message);
        let (events, refused) = self.commit_what_holds(self.now.after(Millis(10)), vec![record]);
        assert_eq!(refused, []);
        self.signers = self.numbers();
        events
    }

    /// All changes of the validators so far.
    pub fn lineage(&self) -> ValidatorChain {
        let after = self.chain.iter().skip(1).map(|next| next.block.header.validators);
        let links = self.chain.iter().zip(after.chain([self.state.validators_hash()]));
        ValidatorChain { links: List::first(links.filter_map(|(committed, after)| link(committed, after))) }
    }

    pub fn plan(&self, lost: &[u8]) -> RecoveryPlan {
        let initiator = self.numbers().into_iter().find(|n| !lost.contains(n)).unwrap();
        recover::plan(&self.state, site(initiator), &sites(lost)).unwrap()
    }

    /// The certified block of a recovery with these sites' tips, to which the operator [`OURS`] has consented.
    pub fn recovery(&self, lost: &[u8], taking_part: &[u8]) -> Committed {
        let (state, plan) = (&self.state, self.plan(lost));
        let consent = Signed::sign(&state.mesh(), &key(OURS), Consent { plan: plan.id(&state.mesh()) }).unwrap();
        let tips = taking_part.iter().map(|n| recover::sign_tip(state, &key(*n), &plan)).collect();
        let signers: Vec<_> = taking_part.iter().filter(|n| plan.validators.contains(&site(**n))).collect();
        let block =
            recover::build(state, &key(taking_part[0]), self.now, (plan, vec![consent.into_signed()]), tips).unwrap();
        let signatures = signers.iter().map(|n| recover::sign(state, &key(**n), &block).unwrap()).collect();
        recover::certify(block, signatures).unwrap()
    }

    /// Commits such a recovery, and returns the id of its plan.
    pub fn recover(&mut self, lost: &[u8], taking_part: &[u8]) -> Hash {
        let committed = self.recovery(lost, taking_part);
        self.append(committed.block.clone(), self.judge(&committed.block).unwrap());
        *self.chain.last_mut().unwrap() = committed;
        self.signers = self.numbers();
        self.proposer = taking_part[0];
        self.sequence = self.sequence.max(self.state.next_sequence(&site(self.proposer)));
        self.state.last_recovery().unwrap().plan
    }
}
