//! Routes the address of each container at another site, and of each client, into the [tunnel](overlay).
//!
//! The name of this crate begins with the daemon's, so that a log filter on the daemon covers it.

pub mod address;
mod attempts;
pub mod balancing;
pub mod names;
pub mod networks;
pub mod notices;
pub mod overlay;
mod queue;
pub mod registry_index;
pub mod tenants;
pub mod zones;

use std::collections::BTreeMap;
use std::fs;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_containers::NextHop;
use godwit_containers::traits::NetworkOps;
use godwit_dataplane::lan;
use godwit_os::file::WriteOptions;
use godwit_protocol::{Address, ClientId, ContainerId, OfferId, SiteId};
use overlay::Packets;
use queue::RouteChange::{self, Refresh, Set, Withdraw};
use queue::RouteQueue;
use tokio::sync::mpsc;
use tracing::warn;

/// The most container routes that one periodic refresh reinstalls. Each takes a few tenths of a millisecond.
const AGAIN_MAX: usize = 16;

/// The shortest interval between route refreshes, for any number of neighbours.
const AGAIN: Duration = Duration::from_secs(1);

/// This site's routes to the mesh's containers and clients.
#[derive(Debug)]
pub struct Routes {
    me: SiteId,
    /// The address that each site has announced.
    sites: BTreeMap<SiteId, Address>,
    containers: BTreeMap<ContainerId, (Address, SiteId)>,
    clients: BTreeMap<ClientId, Address>,
    attempts: BTreeMap<OfferId, attempts::OpenAttempt>,
    /// The client whose route was refreshed last.
    last_client: ClientId,
    /// The time of the last route refresh, and the last container that it covered.
    again: Option<(Instant, ContainerId)>,
    /// The site from which each container arrived, kept after it moves on: some of its connections still pass through there.
    origins: BTreeMap<ContainerId, SiteId>,
    /// The file that stores `origins` across daemon restarts.
    kept: PathBuf,
    /// Whether `origins` has changed since it was last saved.
    is_stale: bool,
    /// The ordered channel to the task that sets routes. The last change for an address wins.
    wishes: mpsc::UnboundedSender<RouteChange>,
    packets: Packets,
}

impl Routes {
    /// Sets routes through the runtime. The containers' origins are stored in the file `kept`.
    pub fn new(me: SiteId, runtime: Arc<dyn NetworkOps>, packets: Packets, kept: PathBuf) -> Self {
        let (wishes, changes) = mpsc::unbounded_channel();
        tokio::spawn(RouteQueue::new(changes).apply(runtime));
        Self::wishing(me, wishes, packets, kept)
    }

    fn wishing(me: SiteId, wishes: mpsc::UnboundedSender<RouteChange>, packets: Packets, kept: PathBuf) -> Self {
        let origin = |line: &str| -> Option<(ContainerId, SiteId)> {
            let (container, site) = line.split_once(' ')?;
            Some((container.parse().ok()?, site.parse().ok()?))
        };
        let origins = fs::read_to_string(&kept).unwrap_or_default().lines().filter_map(origin).collect();
        let (sites, containers, clients, attempts) = Default::default();
        let last_client = ClientId([0; 32]);
        Self {
            me,
            sites,
            containers,
            clients,
            attempts,
            last_client,
            again: None,
            origins,
            kept,
            is_stale: false,
            wishes,
            packets,
        }
    }

    /// Records the address that a site has announced. A container's [LAN address](lan) is handed over to it.
    pub fn site_at(&mut self, site: SiteId, address: Address) {
        self.sites.insert(site, address);
    }

    /// Reinstalls a few routes to other sites, if a refresh is due. Network managers remove foreign routes, and a recreated bridge has
    /// no proxy ARP entries. Skips containers for which `moves` is true, since their packets may be buffered here. Also saves changed
    /// origins, which keeps that write out of the downtime.
    pub fn set_again(&mut self, now: Instant, moves: impl Fn(&ContainerId) -> bool) {
        let last = match self.again {
            Some((before, _)) if now.duration_since(before) < AGAIN => return,
            Some((_, last)) => last,
            None => ContainerId([0; 16]),
        };
        if std::mem::take(&mut self.is_stale) {
            self.keep_origins();
        }
        let next = in_turn(&self.containers, last, |id, owner| *owner != self.me && !moves(id));
        for container in &next {
            self.route_to_owner(*container, Refresh);
        }
        self.again = Some((now, next.last().copied().unwrap_or(last)));
        let behind = self.clients.range((Bound::Excluded(self.last_client), Bound::Unbounded));
        if let Some((client, address)) = behind.chain(&self.clients).next() {
            self.last_client = *client;
            self.wish(Refresh(*address, NextHop::Tunnel));
        }
    }

    /// Routes a client's address into the tunnel. The bridge then answers containers' ARP requests for it.
    pub fn client_enrolled(&mut self, client: ClientId, address: Address) {
        self.clients.insert(client, address);
        self.wish(Set(address, NextHop::Tunnel));
    }

    /// Removes a client's route.
    pub fn client_unenrolled(&mut self, client: &ClientId) {
        if let Some(address) = self.clients.remove(client) {
            self.wish(Set(address, NextHop::Here));
        }
    }

    /// Adds a container that is in the ledger at startup. Its previous site is `origin`, or else the saved one. A container that
    /// `is_awaited` here keeps its route, because its copy here may be restored or run already.
    pub fn found(
        &mut self,
        container: ContainerId,
        address: Address,
        owner: SiteId,
        origin: Option<SiteId>,
        is_awaited: bool,
    ) {
        if let Some(origin) = origin.or_else(|| self.origins.get(&container).copied()) {
            self.origins.insert(container, origin);
            self.packets.container_at(address, origin);
            self.packets.container_at(address, self.me);
        }
        self.containers.insert(container, (address, owner));
        self.packets.container_at(address, owner);
        if !is_awaited {
            self.route_to_owner(container, Set);
        }
    }

    /// Records a container's owner, and routes the container's address there.
    pub fn container_at(&mut self, container: ContainerId, address: Address, owner: SiteId) {
        self.containers.insert(container, (address, owner));
        self.packets.container_at(address, owner);
        self.route_to_owner(container, Set);
    }

    /// Records a container's new owner. An arriving container is still frozen, so its local route is left to the resume.
    pub fn moved(&mut self, container: ContainerId, owner: SiteId) {
        let Some((address, place)) = self.containers.get_mut(&container).filter(|(_, place)| *place != owner) else {
            return;
        };
        let (address, before) = (*address, std::mem::replace(place, owner));
        self.packets.container_at(address, owner);
        if owner == self.me {
            // Withdraw any queued route to the source: set after the resume, it would make the container's packets loop forever.
            self.wish(Withdraw(address));
            self.origins.insert(container, before);
            self.is_stale = true;
        } else {
            self.route_to_owner(container, Set);
        }
    }

    /// Routes a container to its new owner after a takeover. No connection survives that, so its origin is forgotten.
    pub fn taken_over(&mut self, container: ContainerId, owner: SiteId) {
        let Some((address, _)) = self.containers.get(&container).copied() else { return };
        self.is_stale |= self.origins.remove(&container).is_some();
        self.packets.gone(address);
        self.container_at(container, address, owner);
    }

    /// Replaces a site's id in all routing state, after a key rotation.
    pub fn renamed(&mut self, old: SiteId, new: SiteId) {
        let owners = self.containers.values_mut().map(|(_, owner)| owner);
        owners.chain(self.origins.values_mut()).filter(|site| **site == old).for_each(|site| *site = new);
        if let Some(address) = self.sites.remove(&old) {
            self.sites.insert(new, address);
        }
        self.packets.renamed(old, new);
        self.is_stale = true;
    }

    /// Saves the containers' origins. Needs no fsync: a reboot loses the connections too.
    fn keep_origins(&mut self) {
        self.origins.retain(|container, _| self.containers.contains_key(container));
        let lines: String = self.origins.iter().map(|(container, site)| format!("{container} {site}\n")).collect();
        if let Err(error) = godwit_os::file::write(&self.kept, lines, WriteOptions::ATOMIC) {
            warn!(%error, "cannot save the containers' origins: their migrated connections may be lost if this site restarts");
        }
    }

    /// Restores the route to a container's owner after this site has discarded its prepared copy. Buffered packets follow it.
    pub fn not_coming(&self, container: ContainerId) {
        if self.containers.get(&container).is_some_and(|(_, owner)| *owner != self.me) {
            self.route_to_owner(container, Set);
        }
    }

    /// Removes the route of a container that has left the mesh.
    pub fn gone(&mut self, container: ContainerId) {
        if let Some((address, _)) = self.containers.remove(&container) {
            self.packets.gone(address);
            self.wish(Set(address, NextHop::Here));
        }
    }

    /// Queues the route to a container's owner.
    fn route_to_owner(&self, container: ContainerId, change: fn(Address, NextHop) -> RouteChange) {
        let Some((address, owner)) = self.containers.get(&container) else { return };
        if *owner == self.me {
            return self.wish(change(*address, NextHop::Here));
        }
        lan::set_next_owner(*address, self.sites.get(owner).map(|site| site.0));
        self.wish(change(*address, NextHop::Tunnel));
    }

    fn wish(&self, change: RouteChange) {
        // The routing task ends only when the daemon shuts down.
        if self.wishes.send(change).is_err() {
            warn!(?change, "cannot set a route: the routing task has stopped");
        }
    }
}

/// Up to [`AGAIN_MAX`] containers that satisfy `is_one`, in round-robin order after `last`.
fn in_turn(
    containers: &BTreeMap<ContainerId, (Address, SiteId)>,
    last: ContainerId,
    is_one: impl Fn(&ContainerId, &SiteId) -> bool,
) -> Vec<ContainerId> {
    let behind = containers.range((Bound::Excluded(last), Bound::Unbounded));
    let all = behind.chain(containers.range(..=last));
    all.filter(|(id, (_, owner))| is_one(id, owner)).map(|(id, _)| *id).take(AGAIN_MAX).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use godwit_config::storage::layout::ORIGINS;

    use super::*;

    pub const RANGE: godwit_containers::Range = godwit_containers::Range {
        network: std::net::Ipv4Addr::new(10, 50, 0, 0),
        prefix: 16,
        six: std::net::Ipv6Addr::new(0xfd00, 0x67, 0, 0, 0, 0, 0, 0),
    };

    const ME: SiteId = SiteId([1; 32]);
    const FIRST: SiteId = SiteId([2; 32]);
    const NEXT: SiteId = SiteId([3; 32]);

    fn id(number: u8) -> ContainerId {
        ContainerId([number; 16])
    }

    fn address(number: u8) -> Address {
        Address([10, 50, 0, number].into())
    }

    /// The routes of a site with this data directory, and the receiver of their changes.
    fn routes(data: &Path) -> (Routes, mpsc::UnboundedReceiver<RouteChange>) {
        let (wishes, wished) = mpsc::unbounded_channel();
        (Routes::wishing(ME, wishes, Packets::idle(ME, RANGE), data.join(ORIGINS)), wished)
    }

    #[test]
    fn packets_follow_a_container_to_a_site_that_is_still_to_be_heard_of() {
        let data = tempfile::tempdir().unwrap();
        let (mut routes, mut wishes) = routes(data.path());
        let mut wished = || wishes.try_recv().ok();
        routes.container_at(id(2), address(2), ME);
        assert_eq!(wished(), Some(Set(address(2), NextHop::Here)));
        routes.moved(id(2), NEXT);
        assert_eq!(wished(), Some(Set(address(2), NextHop::Tunnel)));
    }

    #[test]
    fn a_starting_site_routes_all_containers_but_an_arriving_one_without_waiting_for_gossip() {
        let data = tempfile::tempdir().unwrap();
        let (mut routes, mut wishes) = routes(data.path());
        [2, 3].into_iter().for_each(|number| routes.found(id(number), address(number), FIRST, None, number == 2));
        assert_eq!([wishes.try_recv().ok(), wishes.try_recv().ok()], [Some(Set(address(3), NextHop::Tunnel)), None]);
    }

    #[test]
    fn a_site_knows_after_a_restart_from_where_containers_came_that_are_here_or_have_moved_on() {
        let data = tempfile::tempdir().unwrap();
        let (mut before, _wishes) = routes(data.path());
        for number in 2..=4 {
            before.container_at(id(number), address(number), FIRST);
            before.moved(id(number), ME);
            if number == 2 {
                before.gone(id(number));
            }
        }
        before.moved(id(3), NEXT);
        before.set_again(Instant::now(), |_| false);

        let (mut after, mut wishes) = routes(data.path());
        after.found(id(3), address(3), NEXT, None, false);
        assert_eq!(wishes.try_recv(), Ok(Set(address(3), NextHop::Tunnel)), "it is not here");
        after.found(id(4), address(4), ME, None, false);
        assert_eq!([3, 4].map(|number| after.packets.asked(address(number))), [Some(FIRST); 2]);
        assert!(!after.origins.contains_key(&id(2)), "it is gone");
    }

    #[test]
    fn a_container_that_comes_does_not_stand_still_for_a_file() {
        let data = tempfile::tempdir().unwrap();
        let (mut routes, _wishes) = routes(data.path());
        routes.container_at(id(2), address(2), FIRST);
        routes.moved(id(2), ME);
        assert!(!data.path().join(ORIGINS).exists());
        routes.set_again(Instant::now(), |_| false);
        assert!(data.path().join(ORIGINS).exists());
    }

    #[test]
    fn a_container_knows_the_way_back_through_a_site_that_goes_on_under_another_key() {
        let data = tempfile::tempdir().unwrap();
        let (mut before, _wishes) = routes(data.path());
        before.container_at(id(2), address(2), FIRST);
        before.moved(id(2), ME);
        before.renamed(FIRST, NEXT);
        assert_eq!(before.packets.asked(address(2)), Some(NEXT));
        before.set_again(Instant::now(), |_| false);

        let (mut after, _wishes) = routes(data.path());
        after.found(id(2), address(2), ME, None, false);
        assert_eq!(after.packets.asked(address(2)), Some(NEXT), "after a restart, too");
    }

    #[test]
    fn a_client_is_routed_into_the_tunnel_while_it_is_enrolled() {
        let data = tempfile::tempdir().unwrap();
        let (mut routes, mut wishes) = routes(data.path());
        let client = ClientId([7; 32]);
        routes.client_enrolled(client, address(7));
        routes.set_again(Instant::now(), |_| false);
        routes.client_unenrolled(&client);
        let wished: Vec<_> = std::iter::from_fn(|| wishes.try_recv().ok()).collect();
        assert_eq!(
            wished,
            [Set(address(7), NextHop::Tunnel), Refresh(address(7), NextHop::Tunnel), Set(address(7), NextHop::Here)]
        );
    }

    #[test]
    fn a_route_through_the_tunnel_is_set_again_too() {
        let data = tempfile::tempdir().unwrap();
        let (mut routes, mut wishes) = routes(data.path());
        routes.container_at(id(2), address(2), NEXT);
        for change in [Set, Refresh] {
            assert_eq!(wishes.try_recv(), Ok(change(address(2), NextHop::Tunnel)));
            routes.set_again(Instant::now(), |_| false);
        }
    }

    #[test]
    fn however_many_neighbours_there_are_no_more_routes_are_set_again_at_a_time() {
        let data = tempfile::tempdir().unwrap();
        let (mut routes, mut wishes) = routes(data.path());
        for number in 2..50 {
            let site = SiteId([number; 32]);
            routes.container_at(id(number), address(number), site);
        }
        let mut set = || std::iter::from_fn(|| wishes.try_recv().ok()).count();
        assert_eq!(set(), 48);
        let now = Instant::now();
        for _ in 2..50 {
            routes.set_again(now, |_| false);
        }
        assert_eq!(set(), AGAIN_MAX);
        routes.set_again(now + AGAIN, |_| false);
        assert_eq!(set(), AGAIN_MAX);
    }

    #[test]
    fn all_routes_to_a_neighbour_have_their_turn_but_for_those_of_containers_that_move() {
        let (near, other) = (SiteId([1; 32]), SiteId([2; 32]));
        let place = |number: u8| {
            let owner = if number.is_multiple_of(2) { near } else { other };
            (id(number), (address(number), owner))
        };
        let containers: BTreeMap<_, _> = (1..=60).map(place).collect();
        let after = |last| in_turn(&containers, last, |one, owner| *owner == near && *one != id(4));
        let first = after(id(0));
        let second = after(first[AGAIN_MAX - 1]);
        let set: BTreeSet<_> = first.iter().chain(&second).copied().collect();
        let due: BTreeSet<_> = (1..=30).map(|half| id(2 * half)).filter(|one| *one != id(4)).collect();
        assert_eq!((first.len(), set), (AGAIN_MAX, due));
    }

    #[test]
    fn a_route_that_still_waits_is_not_set_once_its_container_has_moved() {
        let data = tempfile::tempdir().unwrap();
        let (mut routes, changes) = routes(data.path());
        (2..5).for_each(|number| routes.container_at(id(number), address(number), FIRST));
        routes.set_again(Instant::now(), |_| false);
        routes.moved(id(2), ME);
        routes.taken_over(id(3), ME);
        let mut queue = RouteQueue::new(changes);
        let set: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(set, [(address(3), NextHop::Here), (address(4), NextHop::Tunnel)]);
    }

    #[test]
    fn the_route_of_a_container_that_has_moved_does_not_wait_for_the_refresh() {
        let data = tempfile::tempdir().unwrap();
        let (mut routes, changes) = routes(data.path());
        let mut queue = RouteQueue::new(changes);
        let mut set = || std::iter::from_fn(|| queue.pop()).map(|(address, _)| address).collect::<Vec<_>>();
        (2..5).for_each(|number| routes.container_at(id(number), address(number), FIRST));
        routes.container_at(id(5), address(5), ME);
        assert_eq!(set(), [2, 3, 4, 5].map(address));

        let now = Instant::now();
        routes.set_again(now, |_| false);
        routes.moved(id(5), NEXT);
        routes.moved(id(4), NEXT);
        routes.set_again(now + AGAIN, |_| false);
        assert_eq!(set(), [5, 4, 2, 3].map(address));
    }
}
