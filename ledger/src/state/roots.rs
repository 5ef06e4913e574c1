//! The state root, from the roots of the tables.
//!
//! Invariant: a group of tables that later rules have added counts only while it has entries, so earlier roots stay as they were.

use godwit_protocol::parameters::Parameters;
use godwit_protocol::{Hash, MeshId, encode};
use serde::{Deserialize, Serialize};

use super::{FormerValidators, State};

/// All that the state root covers, with each table as its root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roots {
    pub mesh: MeshId,
    pub membership_epoch: u64,
    pub members: Hash,
    authors: Hash,
    pub containers: Hash,
    auctions: Hash,
    seats: Hash,
    /// None under rules 1.
    pub extensions: Option<ExtensionRoots>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExtensionRoots {
    pub rules: u16,
    parameters: Parameters,
    pub container_attributes: Hash,
    offer_attributes: Hash,
    track_records: Hash,
    pub clients: Hash,
    profiles: Hash,
    failover: Option<([Hash; 4], Vec<FormerValidators>)>,
    successions: Option<Hash>,
    trust: Option<[Hash; 3]>,
    revisions: Option<Hash>,
}

impl Roots {
    pub fn hash(&self) -> Hash {
        let facts = encode(&(self.mesh, self.membership_epoch)).expect("a few bytes");
        let Self { members, authors, containers, auctions, seats, .. } = self;
        let first =
            Hash::of_parts("godwit/state", &[&facts, &members.0, &authors.0, &containers.0, &auctions.0, &seats.0]);
        self.extensions.as_ref().map_or(first, |extensions| extensions.hash(first))
    }
}

impl ExtensionRoots {
    fn hash(&self, first: Hash) -> Hash {
        let facts = encode(&(self.rules, &self.parameters)).expect("parameters are bounded below the codec's limit");
        let Self { container_attributes, offer_attributes, track_records, clients, profiles, .. } = self;
        let mut root = Hash::of_parts(
            "godwit/state-2",
            &[
                &first.0,
                &facts,
                &container_attributes.0,
                &offer_attributes.0,
                &track_records.0,
                &clients.0,
                &profiles.0,
            ],
        );
        if let Some(([protected, standings, takeovers, leftovers], former)) = &self.failover {
            let roots = [root, *protected, *standings, *takeovers, *leftovers];
            // A made-up snapshot that is too large gets a root that no header has.
            root = Hash::of_parts("godwit/state-failover", &[&encode(&(roots, former)).unwrap_or_default()]);
        }
        if let Some(successions) = self.successions {
            root = Hash::of_parts("godwit/state-successions", &[&root.0, &successions.0]);
        }
        if let Some([sites, void, first_operators]) = self.trust {
            root = Hash::of_parts("godwit/state-trust", &[&root.0, &sites.0, &void.0, &first_operators.0]);
        }
        if let Some(revisions) = self.revisions {
            root = Hash::of_parts("godwit/state-revisions", &[&root.0, &revisions.0]);
        }
        root
    }
}

impl State {
    /// Brings the root and the indexes up to date.
    pub(crate) fn seal(&mut self) {
        let rules = self.rules();
        macro_rules! seal {
            ($of:expr => $($table:ident),*) => { $($of.$table.seal(rules);)* };
        }
        seal!(self => members, authors, containers, auctions, seats);
        seal!(self.extensions => containers, offers, track_records, clients, profiles, revisions, fleets, providers);
        seal!(self.extensions => reboots, agreements);
        seal!(self.extensions.failover => protected, standings, takeovers, leftovers, successions, in_step);
        seal!(self.extensions.trust => sites, void, first_operators);
        seal!(self.extensions.volumes => kept, undeclared);
        seal!(self.extensions => first_sites);
        self.root = self.roots().hash();
        self.index_sites();
    }

    /// The roots of a sealed state.
    pub(crate) fn roots(&self) -> Roots {
        let all = &self.extensions;
        let seats = all.volumes.fold_into(self.charter().fold_into(self.seats.root()));
        let seats = all.first_sites.fold_into("godwit/state-first-sites", seats);
        let seats = all.agreements.fold_into("godwit/state-agreements", seats);
        let seats = all.failover.in_step.fold_into("godwit/state-in-step", seats);
        let seats = all.fleets.fold_into("godwit/state-fleets", seats);
        let seats = all.providers.fold_into("godwit/state-providers", seats);
        let seats = all.reboots.fold_into("godwit/state-reboots", seats);
        Roots {
            mesh: self.mesh,
            membership_epoch: self.membership_epoch,
            members: self.members.root(),
            authors: self.authors.root(),
            containers: self.containers.root(),
            auctions: self.auctions.root(),
            seats,
            extensions: self.extensions.is_in_force().then(|| self.extension_roots()),
        }
    }

    fn extension_roots(&self) -> ExtensionRoots {
        let (all, failover, trust) = (&self.extensions, &self.extensions.failover, &self.extensions.trust);
        let failovers = failover.protected.len()
            + failover.standings.len()
            + failover.takeovers.len()
            + failover.leftovers.len()
            + failover.former_validators.len();
        let failover_roots = || {
            [failover.protected.root(), failover.standings.root(), failover.takeovers.root(), failover.leftovers.root()]
        };
        ExtensionRoots {
            rules: all.rules,
            parameters: Parameters::clone(&all.parameters),
            container_attributes: all.containers.root(),
            offer_attributes: all.offers.root(),
            track_records: all.track_records.root(),
            clients: all.clients.root(),
            profiles: all.profiles.root(),
            failover: (failovers > 0).then(|| (failover_roots(), failover.former_validators.to_vec())),
            successions: (failover.successions.len() > 0).then(|| failover.successions.root()),
            trust: (trust.sites.len() + trust.void.len() + trust.first_operators.len() > 0)
                .then(|| [trust.sites.root(), trust.void.root(), trust.first_operators.root()]),
            revisions: (all.revisions.len() > 0).then(|| all.revisions.root()),
        }
    }
}
