//! Tests that a client with an anchor follows any number of changes in bounded messages, and is as hard to mislead as one without.

use godwit_ledger::recover;
use godwit_ledger::testing::{Mesh, client_key, key, register, site};
use godwit_protocol::Message;

use super::*;
use crate::directory::Proof;

fn client() -> ClientId {
    client_key(0).verifying_key().into()
}

fn directory(mesh: &Mesh, links: &[CertifiedRecord]) -> Directory {
    let chain = ValidatorChain { links: List::first(links.iter().cloned()) };
    let certificate = mesh.chain.last().unwrap().certificate.clone();
    Directory::new(mesh.state.clone(), Some(Proof { chain, certificate }))
}

fn response(directory: &Directory, query: &Query) -> Vec<u8> {
    directory.view_response(site(0), client(), &[], query).unwrap()
}

/// A client that restarts after each response.
struct Vehicle {
    genesis: VersionedGenesis,
    file: Vec<u8>,
    accepted: Accepted,
}

impl Vehicle {
    fn new(mesh: &Mesh) -> Self {
        let genesis = VersionedGenesis { rules: mesh.state.rules(), body: mesh.genesis.clone() };
        let file = Anchor::founded(&genesis).save(&View::founded(&genesis, client())).unwrap();
        Self { genesis, file, accepted: Accepted::default() }
    }

    fn load(&self) -> (Anchor, View) {
        Anchor::load(&self.genesis, client(), &self.file).unwrap()
    }

    fn take(&mut self, response: &[u8]) -> Result<Progress, BadDirectory> {
        let (anchor, view) = self.load();
        let progress = anchor.update(&view, &self.genesis, &Query::default(), response, &self.accepted)?;
        match &progress {
            Progress::None => {}
            Progress::Page(anchor) => self.file = anchor.save(&view).unwrap(),
            Progress::View(anchor, view) => self.file = anchor.save(view).unwrap(),
        }
        Ok(progress)
    }

    /// Asks until no page comes, and returns the sizes of the responses.
    fn ask(&mut self, directory: &Directory) -> Result<Vec<usize>, BadDirectory> {
        let mut sizes = Vec::new();
        loop {
            let response = response(directory, &self.load().0.query(&Query::default()));
            sizes.push(response.len());
            if !matches!(self.take(&response)?, Progress::Page(_)) {
                return Ok(sizes);
            }
        }
    }
}

#[test]
fn a_vehicle_that_was_off_for_600_changes_catches_up_in_pages_and_neither_its_views_nor_its_file_grow() {
    let mut mesh = Mesh::founded_at(NEWEST_RULES);
    let (mut links, mut vehicle) = (mesh.change_validators(0), Vehicle::new(&mesh));
    let early = directory(&mesh, &links);
    let (view, file) = (vehicle.ask(&early).unwrap()[0], vehicle.file.len());
    links.extend(mesh.change_validators(600));
    let late = directory(&mesh, &links);
    let sizes = vehicle.ask(&late).unwrap();
    let again = vehicle.ask(&late).unwrap();
    println!("views of {view} and {again:?} bytes, files of {file} and {}, pages of {sizes:?}", vehicle.file.len());
    assert!(sizes.len() == 600_usize.div_ceil(PAGE_LINKS) && sizes.iter().all(|size| *size < 40_000), "{sizes:?}");
    // Only the numbers have become longer.
    assert!(again.len() == 1 && again[0] < view + 32 && vehicle.file.len() < file + 32);
    vehicle.ask(&early).unwrap();
    assert_eq!(vehicle.load().1.height(), mesh.state.height(), "a site that lags takes it nowhere");
}

#[test]
fn an_anchor_reads_the_responses_and_the_file_of_a_release_that_has_the_whole_chain() {
    let mut mesh = Mesh::founded_at(4);
    let (mut links, mut vehicle) = (mesh.change_validators(2), Vehicle::new(&mesh));
    let (genesis, plain) = (vehicle.genesis.clone(), Query::default());
    let released = View::founded(&genesis, client());
    let released = released.updated(&genesis, &plain, &response(&directory(&mesh, &links), &plain)).unwrap().unwrap();
    vehicle.file = released.to_bytes().unwrap();
    assert_eq!((vehicle.load().0.knowledge().since, vehicle.load().1.height()), (Height(2), Height(3)));

    links.extend(mesh.change_validators(20));
    let late = directory(&mesh, &links);
    assert!(released.updated(&genesis, &plain, &response(&late, &plain)).unwrap().is_some());
    for whole in [response(&late, &plain), late.response(0).unwrap()] {
        vehicle.file = released.to_bytes().unwrap();
        vehicle.take(&whole).unwrap();
        assert_eq!(vehicle.load().1.height(), mesh.state.height());
    }
}

#[test]
fn a_gap_former_validators_a_saved_file_as_a_response_and_a_damaged_file_are_refused() {
    let mut mesh = Mesh::founded_at(4);
    let (links, mut vehicle) = (mesh.change_validators(21), Vehicle::new(&mesh));
    assert!(matches!(vehicle.ask(&directory(&mesh, &links[1..])), Err(BadDirectory::Chain(_))));
    vehicle.ask(&directory(&mesh, &links)).unwrap();

    let mut fork = Mesh::founded_at(4);
    for n in 1..30 {
        fork.say(0, Message::Register(register(n)));
    }
    assert!(matches!(vehicle.ask(&directory(&fork, &[])), Err(BadDirectory::Undecided(Undecided::Validators { .. }))));
    assert!(Vehicle::new(&mesh).take(&vehicle.file).is_err());
    vehicle.file[100] ^= 1;
    assert!(Anchor::load(&vehicle.genesis, client(), &vehicle.file).is_err());
}

/// The hash and the directory of a recovery by one site alone, after the last block.
fn recovery(mesh: &Mesh, by: u8, links: &[CertifiedRecord]) -> (Hash, Directory) {
    let state = &mesh.state;
    let lost = state.validators().iter().copied().filter(|other| *other != site(by)).collect();
    let plan = recover::plan(state, site(by), &lost).unwrap();
    let tips = vec![recover::sign_tip(state, &key(by), &plan)];
    let block = recover::build(state, &key(by), mesh.now, (plan, Vec::new()), tips).unwrap();
    let (signature, after) = (recover::sign(state, &key(by), &block).unwrap(), mesh.judge(&block).unwrap().state);
    let committed = recover::certify(block, vec![signature]).unwrap();
    let chain = ValidatorChain { links: List::first(links.iter().cloned().chain(CertifiedRecord::of(&committed, 0))) };
    (committed.block.header.hash(), Directory::new(after, Some(Proof { chain, certificate: committed.certificate })))
}

#[test]
fn an_accepted_recovery_replaces_known_changes_but_no_other_recovery() {
    let mut mesh = Mesh::founded_at(4);
    let (mut links, mut vehicle) = (mesh.change_validators(2), Vehicle::new(&mesh));
    let (hash, recovered) = recovery(&mesh, 0, &links);
    mesh.say(0, Message::Register(register(1)));
    let (rivals, rival) = recovery(&mesh, 1, &links);
    links.extend(mesh.change_validators(3));
    let abandoned = directory(&mesh, &links);
    vehicle.ask(&abandoned).unwrap();

    assert_eq!(vehicle.ask(&recovered).unwrap_err().recovery().map(|at| at.block), Some(hash));
    vehicle.accepted = Accepted::new([hash, rivals], []);
    vehicle.ask(&recovered).unwrap();
    assert!(vehicle.ask(&abandoned).is_err() && vehicle.ask(&rival).is_err());
    vehicle.accepted = Accepted::default();
    vehicle.ask(&recovered).unwrap();
    assert_eq!((vehicle.load().1.height(), Vec::from_iter(vehicle.load().0.recoveries())), (Height(4), vec![hash]));
}

#[test]
fn a_client_that_is_too_old_is_told_the_rules() {
    let mut mesh = Mesh::founded_at(NEWEST_RULES);
    let links = mesh.change_validators(0);
    let query = Query { transmitters: List::first([Text::clipped("godwit/4/0/0/later")]), ..Query::default() };
    assert_eq!(response(&directory(&mesh, &links), &query), Instead::Rules(NEWEST_RULES).to_bytes().unwrap());
    let refused = Vehicle::new(&mesh).take(&Instead::Rules(NEWEST_RULES + 1).to_bytes().unwrap()).unwrap_err();
    assert_eq!(refused.unsupported_rules(), Some(NEWEST_RULES + 1));
}

#[tokio::test]
async fn a_gateway_notes_the_rules_that_a_client_states_or_that_a_released_one_has() {
    use godwit_protocol::handoff::direct::DirectMessage;
    use godwit_protocol::record::client::{ClientChange, ClientRecord};
    use godwit_protocol::site::Input;
    use godwit_protocol::{Address, SiteId};

    use crate::gateway::{Gateway, Refusal, Site};
    use crate::transport::{SERVER_NAME, client_config};

    struct Alone;
    impl Site for Alone {
        fn send_packet(&self, _: SiteId, _: bytes::Bytes) {}
        fn send_message(&self, _: SiteId, _: DirectMessage) {}
        fn input(&self, _: Input) {}
        fn refused(&self, _: Refusal) {}
    }

    let (mut mesh, loopback) = (Mesh::founded_at(4), ([127, 0, 0, 1], 0).into());
    let (name, address) = (Text::clipped("bus"), Address([10, 77, 9, 1].into()));
    let change = ClientChange::Enroll { client: client(), name, address };
    mesh.say(0, Message::Client(ClientRecord { change, attributes: Default::default() }));
    let gateway = Gateway::start(site(0), mesh.state.clone(), std::sync::Arc::new(Alone));
    let (listener, endpoint) = (gateway.listen(&key(0), loopback).unwrap(), quinn::Endpoint::client(loopback).unwrap());
    let config = client_config(&client_key(0)).unwrap();
    let connection = endpoint.connect_with(config, listener.address().unwrap(), SERVER_NAME).unwrap().await.unwrap();
    assert!(gateway.client_rules().is_empty());
    let stated = Vehicle::new(&mesh).load().0.query(&Query::default());
    for (query, rules) in [(Query::default(), UNSTATED_RULES), (stated, NEWEST_RULES)] {
        crate::view::request(&connection, &query).await.unwrap();
        assert_eq!(gateway.client_rules(), [(client(), rules)].into());
    }

    // A request for the whole state gets nothing, and leaves the connection open.
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    send.write_all(&0_u64.to_be_bytes()).await.unwrap();
    send.finish().unwrap();
    assert!(receive.read_to_end(1 << 20).await.unwrap().is_empty());
    assert_eq!(gateway.client_rules(), [(client(), UNSTATED_RULES)].into());
    assert!(connection.close_reason().is_none());
}
