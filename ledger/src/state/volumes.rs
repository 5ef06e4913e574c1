//! The site of each named volume. One that a container names is at that container's owner; any other has an entry.
//!
//! Invariant: before rules 4 the tables are empty, and empty ones are no part of the state root.

use std::collections::BTreeSet;

use godwit_protocol::bounded::List;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::operator::{Home, Realm, TenantName};
use godwit_protocol::record::volume::{VolumeChange, VolumeEntry, VolumeStep};
use godwit_protocol::version::VOLUME_RULES;
use godwit_protocol::volume::{VolumeId, is_kept_name, names_in};
use godwit_protocol::{ContainerId, Hash, Message, OperatorId, SiteId};
use serde::{Deserialize, Serialize};

use super::trie::Key;
use super::{State, Table, Trie};

const HASH_BITS: usize = 8 * Hash::BYTES;
const ANY_SITE: SiteId = SiteId([0; 32]);

/// The most operator keys that an entry remembers of its site. An operator rarely has had more than two.
const MAX_FORMER_KEYS: usize = 8;

/// A scope, and the hash of a name.
type NameKey = (Hash, Hash);

#[derive(Clone, Debug)]
pub(crate) struct VolumeTables {
    pub kept: Table<(NameKey, SiteId), KeptVolume>,
    /// The members of before the upgrade that have yet to declare their volumes.
    pub undeclared: Table<SiteId, ()>,
    /// Index: each site's entries, and their number.
    by_site: Trie<(SiteId, NameKey), ()>,
    counts: Trie<SiteId, usize>,
    /// Index, under all rules: each container's volumes, and the containers by the hash of a volume's name. Scopes are left out,
    /// because a home can change.
    named: Trie<ContainerId, BTreeSet<String>>,
    users: Trie<(Hash, ContainerId), ()>,
}

/// A volume that a site keeps without a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptVolume {
    /// Its name and site.
    pub entry: VolumeEntry,
    /// What its site may or must do with the files.
    pub status: VolumeStatus,
    /// How the ledger came to know it.
    pub origin: VolumeOrigin,
    /// The entry that was yielded, if a move has brought it here.
    pub came_from: Option<VolumeEntry>,
}

/// The state of a [`KeptVolume`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeStatus {
    /// It waits for the next container that names it.
    Kept,
    /// This site pulls it.
    Yielded(SiteId),
    /// Its container was abandoned with its site.
    Lost,
    /// Another site has it now, so its files here are to be deleted.
    Moved,
    /// Its name is free, and its files are to be set aside.
    GivenUp,
}

/// The evidence for a [`KeptVolume`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeOrigin {
    /// A container with this tenant and these constraints has left it.
    Container(Option<TenantName>, Constraints),
    /// Its site has declared it at the upgrade.
    Upgrade,
    /// Its site has declared it later, as after an import.
    Declared,
    /// Its site has declared it under these operator keys, and has since left their operator or the mesh. Rules 5.
    FormerSite(List<OperatorId, MAX_FORMER_KEYS>),
}

impl KeptVolume {
    /// Whether it holds its name.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        !matches!(self.status, VolumeStatus::Moved | VolumeStatus::GivenUp)
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.entry.id.name.as_str()
    }

    /// The tenant of the container that has left it.
    #[must_use]
    pub const fn tenant(&self) -> Option<&TenantName> {
        if let VolumeOrigin::Container(tenant, _) = &self.origin { tenant.as_ref() } else { None }
    }

    /// The record of its next step.
    #[must_use]
    pub fn step(&self, step: VolumeStep) -> Message {
        VolumeChange::Step(self.entry.clone(), step).into()
    }
}

/// A site that asks to mount, read, replace, move or delete a kept volume.
#[derive(Clone, Copy, Debug)]
pub struct VolumeUser {
    /// The site.
    pub site: SiteId,
    /// The operator for whom it may give commands.
    pub commands_for: Option<OperatorId>,
}

impl VolumeUser {
    /// Whether it may use the volumes that `keeper` has in a tenant's scope. Sites without an operator share one scope, in which
    /// each may use only its own.
    #[must_use]
    pub fn may_use(&self, keeper: &SiteId, scope: Hash, tenant: Option<&TenantName>) -> bool {
        self.site == *keeper || self.commands_for.is_some_and(|key| State::operator_scope(key, tenant) == scope)
    }
}

fn key_of(id: &VolumeId) -> NameKey {
    (id.scope, Hash::of(id.name.as_str().as_bytes()))
}

impl VolumeTables {
    pub fn new() -> Self {
        Self {
            kept: Table::new(),
            undeclared: Table::new(),
            by_site: Trie::new(),
            counts: Trie::new(),
            named: Trie::new(),
            users: Trie::new(),
        }
    }

    /// Folds the tables into another root. The list of roots is fixed, because released clients decode it.
    pub fn fold_into(&self, root: Hash) -> Hash {
        if self.kept.len() + self.undeclared.len() == 0 {
            return root;
        }
        Hash::of_parts("godwit/state-volumes", &[&root.0, &self.kept.root().0, &self.undeclared.root().0])
    }

    pub fn count_at(&self, site: &SiteId) -> usize {
        self.counts.get(site).copied().unwrap_or(0)
    }

    pub fn put(&mut self, volume: KeptVolume) {
        let (key, site) = (key_of(&volume.entry.id), volume.entry.site);
        if !self.kept.contains(&(key, site)) {
            self.counts.insert(site, self.count_at(&site) + 1);
            self.by_site.insert((site, key), ());
        }
        self.kept.insert((key, site), volume);
    }

    pub fn remove(&mut self, id: &VolumeId, site: SiteId) {
        let key = key_of(id);
        if self.kept.contains(&(key, site)) {
            self.counts.insert(site, self.count_at(&site) - 1);
            self.by_site.remove(&(site, key));
            self.kept.remove(&(key, site));
        }
    }

    /// Sets a container's volumes in the index, and returns those that it had.
    pub fn index(&mut self, id: ContainerId, names: &BTreeSet<String>) -> BTreeSet<String> {
        let before = self.named.get(&id).cloned().unwrap_or_default();
        before.difference(names).for_each(|name| self.users.remove(&(Hash::of(name.as_bytes()), id)));
        names.difference(&before).for_each(|name| self.users.insert((Hash::of(name.as_bytes()), id), ()));
        if names.is_empty() {
            self.named.remove(&id)
        } else {
            self.named.insert(id, names.clone())
        }
        before
    }
}

impl State {
    /// Whether the ledger has the volumes that no container uses.
    #[must_use]
    pub const fn records_volumes(&self) -> bool {
        self.rules() >= VOLUME_RULES
    }

    /// Whether the ledger has all volumes that a site keeps.
    #[must_use]
    pub fn has_volumes_of(&self, site: &SiteId) -> bool {
        self.records_volumes() && !self.extensions.volumes.undeclared.contains(site)
    }

    /// A live container's named volumes, with those of the revision to which a trial may return.
    pub fn volumes_of<'a>(&'a self, id: &ContainerId) -> impl Iterator<Item = &'a String> + use<'a> {
        self.extensions.volumes.named.get(id).into_iter().flatten()
    }

    /// Derives [`Self::volumes_of`] from the tables.
    pub(crate) fn named_by(&self, id: &ContainerId) -> BTreeSet<String> {
        let fallback =
            self.trial(id).and_then(|_| self.extensions.revisions.get(id)?.get(self.revision_of_copy(id, None)));
        let all = fallback.map(|revision| &revision.attributes).into_iter().chain([self.container_attributes(id)]);
        all.flat_map(names_in).filter(|name| is_kept_name(name)).collect()
    }

    /// The containers that use a volume. They are of one group, unless two sites made the volume before rules 4.
    pub fn volume_users<'a>(&'a self, id: &VolumeId) -> impl Iterator<Item = ContainerId> + use<'a> {
        let (scope, name) = key_of(id);
        let namesakes = self.extensions.volumes.users.leaves_like(&(name, ContainerId([0; 16])), HASH_BITS);
        namesakes.map(|leaf| leaf.key.1).filter(move |user| self.has_scope(user, scope))
    }

    /// Each volume that a container of a scope uses, with that container.
    pub fn volumes_in_use(&self, scope: Hash) -> impl Iterator<Item = (String, ContainerId)> {
        let users = self.extensions.volumes.named.leaves().filter(move |leaf| self.has_scope(&leaf.key, scope));
        users.flat_map(|leaf| leaf.value.iter().map(|name| (name.clone(), leaf.key)))
    }

    fn has_scope(&self, id: &ContainerId, scope: Hash) -> bool {
        Self::name_scope(self.home(id).as_ref()) == scope || self.first_name_scope(id) == scope
    }

    /// A site's entry for a volume.
    #[must_use]
    pub fn kept_volume(&self, id: &VolumeId, site: &SiteId) -> Option<&KeptVolume> {
        self.extensions.volumes.kept.get(&(key_of(id), *site))
    }

    /// All entries of a site.
    pub fn volumes_kept_at<'a>(&'a self, site: &SiteId) -> impl Iterator<Item = &'a KeptVolume> + use<'a> {
        let tables = &self.extensions.volumes;
        let keys = tables.by_site.leaves_like(&(*site, (Hash::ZERO, Hash::ZERO)), HASH_BITS);
        keys.filter_map(|leaf| tables.kept.get(&(leaf.key.1, leaf.key.0)))
    }

    /// The entries in these scopes, or those with one name.
    pub fn volumes_kept_in<'a>(&'a self, scopes: &[Hash], name: Option<&str>) -> Vec<&'a KeptVolume> {
        let (name, bits) = name.map_or((Hash::ZERO, HASH_BITS), |name| (Hash::of(name.as_bytes()), 2 * HASH_BITS));
        scopes.iter().flat_map(|scope| self.extensions.volumes.kept.like(&((*scope, name), ANY_SITE), bits)).collect()
    }

    /// The scopes in which a home's volumes may be kept: its own, and those of its operator's earlier and later keys, which
    /// each site accepts in its own time.
    #[must_use]
    pub fn volume_scopes(&self, home: Option<&Home>) -> Vec<Hash> {
        match home.map(|home| (home.realm(), home.tenant.as_ref())) {
            Some((Realm::Operator(operator), tenant)) => self.operator_scopes(operator, tenant),
            _ => vec![Self::name_scope(home)],
        }
    }

    /// As [`Self::volume_scopes`], for a tenant of an operator.
    #[must_use]
    pub fn operator_scopes(&self, operator: OperatorId, tenant: Option<&TenantName>) -> Vec<Hash> {
        let mut keys = BTreeSet::from([operator]);
        for (site, declared) in self.extensions.trust.sites.iter().filter(|(_, its)| !its.former_operators.is_empty()) {
            let its: Vec<_> = declared.former_operators.iter().copied().chain(self.operator_of(site)).collect();
            keys.extend(its.iter().filter(|_| its.contains(&operator)));
        }
        keys.into_iter().map(|key| Self::operator_scope(key, tenant)).collect()
    }

    /// Whether a volume's site was abandoned with it, has been banned, or has left the mesh.
    #[must_use]
    pub fn is_volume_lost(&self, volume: &KeptVolume) -> bool {
        let site = &volume.entry.site;
        volume.status == VolumeStatus::Lost || self.member(site).is_none() || self.is_banned(site)
    }

    /// A member as a user of kept volumes.
    #[must_use]
    pub fn volume_user(&self, site: SiteId) -> VolumeUser {
        VolumeUser { site, commands_for: self.commands_for(&site) }
    }
}
