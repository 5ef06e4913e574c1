//! A few entries of the state, each with its proof against the state root.
//!
//! An excerpt proves that its entries are in the state. It cannot show that nothing was left out.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::List;
use godwit_protocol::record::membership::Member;
use godwit_protocol::{ClientId, ContainerId, Hash, SiteId};
use serde::{Deserialize, Serialize};

use crate::state::{Container, Enrollment, EntryPath, Roots, State};

/// The most members in an excerpt.
pub const MEMBERS_MAX: usize = 1024;

/// The most containers in an excerpt.
pub const CONTAINERS_MAX: usize = 1024;

type Proved<V> = (V, EntryPath);

/// Members, one client and containers. Nothing in it may be trusted before [`Excerpt::is_of`] has held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    roots: Roots,
    members: List<Proved<Member>, MEMBERS_MAX>,
    client: ClientId,
    enrollment: Option<Proved<Enrollment>>,
    containers: List<(Proved<Container>, Option<Proved<Attributes>>), CONTAINERS_MAX>,
}

impl State {
    /// The excerpt with those of these entries that exist, as far as they fit.
    #[must_use]
    pub fn excerpt(&self, sites: &[SiteId], client: ClientId, containers: &[ContainerId]) -> Excerpt {
        let container = |id| Some((self.containers.prove(id)?, self.extensions.containers.prove(id)));
        Excerpt {
            roots: self.roots(),
            members: List::first(sites.iter().filter_map(|site| self.members.prove(site))),
            client,
            enrollment: self.extensions.clients.prove(&client),
            containers: List::first(containers.iter().filter_map(container)),
        }
    }
}

impl Excerpt {
    /// Whether all of it is in the state with this root.
    #[must_use]
    pub fn is_of(&self, root: Hash) -> bool {
        let Self { roots, members, client, enrollment, containers } = self;
        let extensions = roots.extensions.as_ref();
        let is_container = |((container, path), attributes): &(Proved<Container>, Option<Proved<Attributes>>)| {
            let id = &container.register.container;
            path.proves(roots.containers, id, container)
                && attributes.as_ref().is_none_or(|(attributes, path)| {
                    extensions.is_some_and(|roots| path.proves(roots.container_attributes, id, attributes))
                })
        };
        roots.hash() == root
            && members.iter().all(|(member, path)| path.proves(roots.members, &member.site, member))
            && enrollment.as_ref().is_none_or(|(enrollment, path)| {
                extensions.is_some_and(|roots| path.proves(roots.clients, client, enrollment))
            })
            && containers.iter().all(is_container)
    }

    /// See [`State::rules`].
    #[must_use]
    pub fn rules(&self) -> u16 {
        self.roots.extensions.as_ref().map_or(godwit_protocol::version::FIRST_RULES, |roots| roots.rules)
    }

    /// See [`State::membership_epoch`].
    #[must_use]
    pub const fn membership_epoch(&self) -> u64 {
        self.roots.membership_epoch
    }

    /// The members.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().map(|(member, _)| member)
    }

    /// The enrolment of a client, if it is this excerpt's.
    #[must_use]
    pub fn enrollment(&self, client: &ClientId) -> Option<&Enrollment> {
        self.enrollment.as_ref().filter(|_| self.client == *client).map(|(enrollment, _)| enrollment)
    }

    /// The containers with their attributes.
    pub fn containers(&self) -> impl Iterator<Item = (&Container, &Attributes)> {
        self.containers.iter().map(|((container, _), attributes)| {
            (container, attributes.as_ref().map_or(Attributes::NONE, |(attributes, _)| attributes))
        })
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::{Message, decode, encode};

    use super::*;
    use crate::testing::{Mesh, client_key, container, register, site};

    #[test]
    fn an_excerpt_proves_its_entries_under_all_rules_and_no_byte_of_them_can_change() {
        for rules in 1..=3 {
            let mut mesh = Mesh::founded_at(rules);
            for n in 1..=9 {
                mesh.say(0, Message::Register(register(n)));
            }
            let (state, client) = (&mesh.state, client_key(0).verifying_key().into());
            let excerpt = state.excerpt(&[site(1), site(77)], client, &[container(3), container(77)]);
            assert!(excerpt.is_of(state.root()) && !excerpt.is_of(state.tip()));
            assert!(excerpt.members().eq(state.member(&site(1))));
            assert!(excerpt.containers().map(|(its, _)| its).eq(state.container(&container(3))));

            let bytes = encode(&excerpt).unwrap();
            for index in 0..bytes.len() {
                let mut changed = bytes.clone();
                changed[index] ^= 1;
                let Ok(changed) = decode::<Excerpt>(&changed) else { continue };
                let says_the_same = changed.members().eq(excerpt.members())
                    && changed.containers().eq(excerpt.containers())
                    && changed.roots == excerpt.roots;
                assert!(says_the_same || !changed.is_of(state.root()), "byte {index} under rules {rules}");
            }
        }
    }
}
