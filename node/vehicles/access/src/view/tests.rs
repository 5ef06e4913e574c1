use godwit_ledger::light::validator_chain::ValidatorChain;
use godwit_ledger::testing::{Mesh, client_key, container, key, register, site};
use godwit_protocol::attributes::Attributes;
use godwit_protocol::record::register::Register;
use godwit_protocol::{Address, Hash, Message};

use super::*;

const SITES: u8 = 250;

/// The containers of the client 0 among the others.
const OWN: [u8; 2] = [1, 2];

struct City {
    mesh: Mesh,
    genesis: VersionedGenesis,
    directory: Directory,
}

fn client() -> ClientId {
    client_key(0).verifying_key().into()
}

/// Sites along a meridian, and other people's containers.
fn city(rules: u16, containers: u16) -> City {
    let mut mesh = Mesh::with(&(4..SITES).map(|n| (n, Role::Member)).collect::<Vec<_>>()).at_rules(rules);
    let genesis = VersionedGenesis { rules, body: mesh.genesis.clone() };
    let foreign = |n: u16| {
        let ([high, low], mut id) = (n.to_be_bytes(), [0; 16]);
        id.copy_from_slice(&Hash::of(&[high, low]).0[..16]);
        let (container, address) = (ContainerId(id), Address([10, 77, high + 2, low].into()));
        Register {
            container,
            address,
            name: Text::clipped(&format!("foreign-{n}")),
            clients: List::default(),
            ..register(1)
        }
    };
    let own = OWN.map(|n| Register { clients: List::first([client()]), ..register(n) });
    for some in (0..containers).map(foreign).chain(own).collect::<Vec<_>>().chunks(500) {
        let records = some.iter().map(|register| mesh.sign(0, Message::Register(register.clone()))).collect();
        mesh.commit(records);
    }
    let mut city = City { directory: Directory::new(mesh.state.clone(), None), mesh, genesis };
    city.follow();
    for n in 0..SITES {
        let cells = List::first((0..3).map(|sector| Text::clipped(&format!("222-01-{n}-{sector}"))));
        let coverage = Coverage { position: Some(at(n)), cells, ..Coverage::default() };
        let announcement = Announcement { sequence: 1, attributes: Attributes::default().with(&coverage) };
        assert!(city.directory.announce(Signed::sign(&city.genesis.mesh(), &key(n), announcement).unwrap()));
    }
    city
}

fn at(n: u8) -> Position {
    Position { lat_e7: 445_000_000 + i32::from(n) * 30_000, lon_e7: 113_000_000 }
}

impl City {
    fn follow(&mut self) {
        let certificate = self.mesh.chain.last().unwrap().certificate.clone();
        self.directory.advance(self.mesh.state.clone(), Proof { chain: ValidatorChain::default(), certificate });
    }

    fn response(&self, query: &Query) -> Vec<u8> {
        self.directory.view_response(site(100), client(), &OWN.map(container), query).unwrap()
    }

    fn view(&self, query: &Query, response: &[u8]) -> Result<Option<View>, BadDirectory> {
        View::founded(&self.genesis, client()).updated(&self.genesis, query, response)
    }
}

fn has(view: &View, n: u8) -> bool {
    view.excerpt().members().any(|member| member.site == site(n)) && view.coverage(&site(n)).is_some()
}

#[test]
fn a_view_has_the_near_and_the_heard_sites_and_nobody_elses_containers_within_32_kb() {
    let city = city(3, 5_000);
    let query =
        Query { position: Some(at(100)), transmitters: List::first([Text::clipped("222-01-7-2")]), ..Query::default() };
    let response = city.response(&query);
    println!("{} bytes, against {} of the whole state", response.len(), city.directory.response(0).unwrap().len());
    assert!(response.len() <= 32_000, "{}", response.len());
    assert!(!response.windows(8).any(|bytes| bytes == b"foreign-"));
    let view = city.view(&query, &response).unwrap().unwrap();
    assert!([7, 0, 95, 100, 105].into_iter().all(|n| has(&view, n)) && !has(&view, 200) && !view.is_whole());
    assert_eq!(view.excerpt().containers().count(), OWN.len());
}

#[test]
fn a_site_can_neither_change_a_view_nor_take_a_client_back() {
    let (mut city, query) = (city(3, 10), Query::default());
    let older = city.response(&query);
    let address = register(OWN[0]).address.0.octets();
    let mut forged = older.clone();
    forged[older.windows(4).position(|bytes| bytes == address).unwrap() + 3] ^= 1;
    assert!(matches!(city.view(&query, &forged), Err(BadDirectory::Unproved)));

    city.mesh.say(0, Message::Register(register(9)));
    city.follow();
    let newer = city.view(&query, &city.response(&query)).unwrap().unwrap();
    assert!(newer.updated(&city.genesis, &query, &older).unwrap().is_none());
}

#[test]
fn a_client_derives_its_view_from_a_saved_whole_directory() {
    let (city, query) = (city(2, 10), Query { position: Some(at(30)), ..Query::default() });
    let view = city.view(&query, &city.directory.response(0).unwrap()).unwrap().unwrap();
    assert!(has(&view, 31) && has(&view, 200) && view.is_whole());
    assert_eq!(view.excerpt().containers().count(), OWN.len());
    assert_eq!(city.view(&query, &view.to_bytes().unwrap()).unwrap().unwrap().height(), view.height());
}
