//! Tests of the views, on snapshots of a real ledger in a real store.

use std::sync::Arc;

use godwit_api::caller::Caller;
use godwit_api::error::Kind;
use godwit_api::query::Audience;
use godwit_api::view::{EndCause, FoundRecord, OfferState, OverviewEvent, RecordQuery, SiteCondition};
use godwit_containers::Range;
use godwit_daemon_core::history::History;
use godwit_daemon_core::snapshot::{Peer, Resources, Snapshot};
use godwit_daemon_core::states::States;
use godwit_daemon_core::states::ending::Ending;
use godwit_daemon_core::states::report::{Condition, Entry, Report};
use godwit_ledger::block::Height;
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::replica::Commit;
use godwit_ledger::rules::{validate, verify_records};
use godwit_ledger::store::{Archive, Disk, Store};
use godwit_ledger::testing::{Mesh, container, done, register, site};
use godwit_protocol::actor::{Actor, Via};
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::capacity::Share;
use godwit_protocol::operator::{Home, Realm};
use godwit_protocol::policy::Limits;
use godwit_protocol::record::quorum_recovery::LastRecovery;
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::version::NEWEST_RULES;
use godwit_protocol::{Address, Bytes, Epoch, Message, MilliCpu, Millis, OfferId, RecordId, Time};

use super::endings::Announcer;
use super::ledger::Stored;
use super::overview::Watcher;
use super::usage::hosts;

/// Site 0 of a mesh in which container 1 has moved to site 1. Containers 2 and 3 belong to the tenants `acme` and `zenith`.
struct Fixture {
    mesh: Mesh,
    offer: OfferId,
    store: Disk,
    archive: Archive,
    snapshot: Snapshot,
    _directory: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let (mut mesh, directory) = (Mesh::founded_at(NEWEST_RULES), tempfile::tempdir().unwrap());
        let genesis = VersionedGenesis { rules: NEWEST_RULES, body: mesh.genesis.clone() };
        let (store, state) = Disk::open(directory.path(), &genesis).unwrap();
        let offer = mesh.received(1);
        mesh.say(1, done(offer));
        for (n, tenant) in [(2, "acme"), (3, "zenith")] {
            let home = Home { site: site(0), mandate: None, tenant: Some(Text::clipped(tenant)) };
            let register = Register { name: Text::clipped(&format!("Cam-{n}")), ..register(n) };
            mesh.say(0, Message::Register(register).with_attributes(Attributes::default().with(&home)));
        }
        let mut history = History::default();
        state.members().for_each(|member| history.name_site(member.site, member.name.as_str()));
        let snapshot = Snapshot {
            me: site(0),
            architecture: Text::clipped("x86_64"),
            realm: Realm::Site(site(0)),
            range: Range::of(&state.mesh(), mesh.genesis.network.0, mesh.genesis.prefix),
            limits: Limits::default(),
            state,
            base: Height(1),
            is_archive: true,
            history,
            draining: false,
            abstains: false,
            is_awake: true,
            frozen: Vec::new(),
            standing: Arc::default(),
            forecasts: Arc::default(),
            observed: Arc::default(),
        };
        let mut fixture = Self { mesh, offer, archive: store.archive(), store, snapshot, _directory: directory };
        fixture.follow();
        fixture
    }

    /// Stores the mesh's new blocks, and brings the snapshot up to date.
    fn follow(&mut self) {
        let Snapshot { state, history, .. } = &mut self.snapshot;
        for committed in self.mesh.chain.iter().skip(usize::try_from(state.height().0).unwrap()) {
            let block = &committed.block;
            let applied = validate(state, block, &verify_records(&state.mesh(), block).unwrap()).unwrap();
            let commit = Commit::new(committed.clone(), applied);
            self.store.commit(&commit).unwrap();
            commit.events.iter().for_each(|event| history.committed(block.header.time, event));
            *state = commit.state;
        }
    }

    fn hear(&mut self, n: u8, memory_used: u64) {
        let resources = Resources {
            architecture: Default::default(),
            at: self.mesh.now,
            height: Height(0),
            address: Address([192, 0, 2, n].into()),
            network: Text::clipped(""),
            cpu: Share { total: MilliCpu(1_000), ..Share::default() },
            memory: Share { total: Bytes(100), used: Bytes(memory_used), reserved: Bytes(0) },
            gpu: Share::default(),
            accepting: true,
        };
        let peer = Peer { connected: true, resources: Some(resources), ..Peer::default() };
        Arc::make_mut(&mut self.snapshot.observed).sites.insert(site(n), peer);
    }

    fn ledger(&self) -> Stored<'_> {
        Stored { snapshot: &self.snapshot, archive: &self.archive }
    }

    /// Collects all pages of a search, with a budget of `work` for each page.
    fn search(&self, caller: &Caller, mut filter: RecordQuery, work: usize) -> Vec<FoundRecord> {
        let mut found = Vec::new();
        for _ in 0..100 {
            let page = self.ledger().search_within(caller, &filter, work).unwrap();
            assert!(page.records.len() <= filter.most.unwrap_or(50).into());
            found.extend(page.records);
            filter.cursor = page.next;
            if filter.cursor.is_none() {
                return found;
            }
        }
        panic!("the search does not end");
    }

    fn kinds(&self, caller: &Caller, filter: RecordQuery) -> Vec<String> {
        self.search(caller, filter, 1_000).into_iter().map(|found| found.record.kind).collect()
    }
}

fn tenant(name: &str) -> Caller {
    Caller { tenant: Some(name.to_owned()), ..Caller::local() }
}

fn watcher(caller: Caller) -> Watcher {
    Watcher::new(Audience { caller, lists_containers: true })
}

#[test]
fn a_site_is_green_red_or_away_and_says_why() {
    let mut fixture = Fixture::new();
    fixture.hear(1, 50);
    fixture.hear(2, 51);
    let overview = watcher(Caller::local()).overview(&fixture.snapshot, &Arc::default(), fixture.mesh.now);
    let [green, red, away] = [1, 2, 3].map(|n| overview.sites.iter().find(|one| one.site == site(n)).unwrap());
    assert_eq!((green.state, green.containers, &green.reason), (SiteCondition::Green, 1, &None));
    assert_eq!(red.state, SiteCondition::Red);
    assert_eq!(red.reason.as_deref(), Some("its memory load is above the threshold of 50 %"));
    assert_eq!((away.state, away.load), (SiteCondition::Away, None));
}

#[test]
fn a_stream_sends_the_overview_once_and_then_only_what_has_changed() {
    let (mut fixture, mut watcher, states) = (Fixture::new(), watcher(Caller::local()), Arc::default());
    let now = fixture.mesh.now;
    let Some(OverviewEvent::Overview(first)) = watcher.next(&fixture.snapshot, &states, now) else { panic!() };
    assert_eq!((first.sites.len(), first.containers.len(), first.totals.containers), (6, 3, 3));
    assert_eq!((first.handoffs[0].state, first.handoffs[0].target), (OfferState::Done, Some(site(1))));
    assert_eq!(watcher.next(&fixture.snapshot, &states, now.after(Millis(250))), None);

    fixture.mesh.say(0, Message::Retire(Retire { container: container(2) }));
    fixture.mesh.say(2, Message::Register(register(4)));
    fixture.follow();
    let later = now.after(Millis(11_000));
    let Some(OverviewEvent::Changes(changes)) = watcher.next(&fixture.snapshot, &states, later) else { panic!() };
    assert_eq!(changes.containers.iter().map(|one| one.container).collect::<Vec<_>>(), [container(4)]);
    assert_eq!((changes.removed.containers, changes.removed.handoffs), (vec![container(2)], vec![fixture.offer]));
    assert_eq!((changes.sites.len(), changes.height), (2, first.height + 2));
}

#[test]
fn a_tenant_sees_only_its_own_containers_handoffs_and_records() {
    let mut fixture = Fixture::new();
    // Container 4 belongs to another operator's tenant, which is also named `acme`.
    let home = Home { site: site(2), mandate: None, tenant: Some(Text::clipped("acme")) };
    fixture.mesh.say(2, Message::Register(register(4)).with_attributes(Attributes::default().with(&home)));
    fixture.follow();
    let overview = watcher(tenant("acme")).overview(&fixture.snapshot, &Arc::default(), fixture.mesh.now);
    assert_eq!(overview.containers.iter().map(|one| one.container).collect::<Vec<_>>(), [container(2)]);
    assert_eq!((overview.totals.containers, overview.handoffs.len()), (1, 0));
    assert_eq!(overview.sites.iter().map(|site| site.containers).sum::<u32>(), 1);
    let found = fixture.search(&tenant("acme"), RecordQuery::default(), 1_000);
    assert_eq!(found.iter().map(|found| found.container).collect::<Vec<_>>(), [Some(container(2))]);
    let by_id = RecordQuery { id: Some(fixture.offer.short()), ..RecordQuery::default() };
    assert_eq!(fixture.kinds(&tenant("acme"), by_id), [""; 0]);
}

#[test]
fn pages_of_any_size_and_work_hold_each_record_once_newest_first() {
    let mut fixture = Fixture::new();
    let several = (4..8).map(|n| fixture.mesh.sign(0, Message::Register(register(n)))).collect();
    fixture.mesh.commit(several);
    fixture.follow();
    let all = fixture.search(&Caller::local(), RecordQuery::default(), 1_000);
    assert_eq!(all.len(), 14);
    assert!(all.is_sorted_by(|newer, older| (newer.height, newer.index) > (older.height, older.index)));
    for (most, work) in [(1, 1_000), (3, 1_000), (50, 1), (2, 5)] {
        let filter = RecordQuery { most: Some(most), ..RecordQuery::default() };
        assert_eq!(fixture.search(&Caller::local(), filter, work), all, "{most} {work}");
    }
    let nothing = RecordQuery { text: Some("no such text".to_owned()), ..RecordQuery::default() };
    let page = fixture.ledger().search_within(&Caller::local(), &nothing, 8).unwrap();
    assert!(page.records.is_empty() && page.next.is_some() && page.searched_to > 1, "{page:?}");
}

#[test]
fn records_are_found_by_id_container_site_kind_and_text() {
    let mut fixture = Fixture::new();
    let (any, some) = (RecordQuery::default, |text: &str| Some(text.to_owned()));
    let handoff = ["done", "receipt", "ready", "bid", "bid", "bid", "offer"];
    for (filter, kinds) in [
        (RecordQuery { id: Some(fixture.offer.short()), ..any() }, &["offer"][..]),
        (RecordQuery { id: some("zz"), ..any() }, &[]),
        (RecordQuery { container: some("cam-3"), ..any() }, &["register"]),
        (RecordQuery { site: some("site-1"), ..any() }, &handoff[..4]),
        (RecordQuery { site: Some(site(2).short()), kind: some("bid"), ..any() }, &["bid"]),
        (RecordQuery { text: some(" CAM-"), ..any() }, &["register", "register"]),
        (RecordQuery { text: Some(fixture.offer.to_string()), ..any() }, &handoff),
    ] {
        assert_eq!(fixture.kinds(&Caller::local(), filter.clone()), kinds, "{filter:?}");
    }
    // A search by container finds the handoff's records even after the history has dropped the offer.
    fixture.snapshot.history = History::default();
    let filter = RecordQuery { container: Some(container(1).short()), ..any() };
    assert_eq!(fixture.kinds(&Caller::local(), filter), [&handoff[..], &["register"]].concat());
    for bad in [
        RecordQuery { cursor: some("x"), ..any() },
        RecordQuery { most: Some(0), ..any() },
        RecordQuery { text: Some("x".repeat(257)), ..any() },
    ] {
        assert_eq!(fixture.ledger().search(&Caller::local(), &bad).unwrap_err().kind, Kind::Invalid);
    }
}

#[test]
fn a_handoff_that_the_history_has_forgotten_is_read_from_the_store() {
    let mut fixture = Fixture::new();
    let recent = fixture.ledger().handoff(&fixture.offer).unwrap();
    assert_eq!((recent.summary.predicted_downtime_ms, recent.summary.downtime_ms), (Some(Millis(50)), Some(Millis(0))));
    assert!(recent.verdict.as_ref().is_some_and(|verdict| verdict.contains("site-1")), "{recent:?}");
    let (now, id) = (fixture.mesh.now, container(1));
    assert_eq!(hosts(&fixture.snapshot, &id, site(1), now), [site(1), site(0)]);
    assert_eq!(hosts(&fixture.snapshot, &id, site(1), Time(now.0 + 3_700_000)), [site(1)]);

    fixture.snapshot.history = History::default();
    let old = fixture.ledger().handoff(&fixture.offer).unwrap();
    assert_eq!(
        (old.summary.state, old.summary.target, old.waterfall),
        (OfferState::Done, Some(site(1)), recent.waterfall)
    );
    let registration = fixture.ledger().blocks(Height(1), 1).unwrap()[0].records[0].record;
    for no_offer in [OfferId([7; 32]), registration.into()] {
        assert_eq!(fixture.ledger().handoff(&no_offer).unwrap_err().kind, Kind::NotFound);
    }
}

#[test]
fn a_proof_is_valid_only_if_it_is_unaltered_and_of_this_mesh() {
    let fixture = Fixture::new();
    let check = |bytes: &[u8]| fixture.ledger().check_proof(&Caller::local(), bytes);
    let mut proof = fixture.ledger().prove(&RecordId(fixture.offer.0)).unwrap();
    let own = check(&proof);
    assert!(own.valid && own.proved.is_some_and(|proved| proved.kind == "offer" && proved.author_name == "site-0"));
    *proof.last_mut().unwrap() ^= 1;
    for bad in [&proof[..], &proof[..40], b""] {
        let refused = check(bad);
        assert!(!refused.valid && refused.problem.is_some() && refused.proved.is_none());
    }
    let foreign = check(include_bytes!("../../../../../tests/golden/valid.proof"));
    assert!(!foreign.valid && foreign.proved.is_some_and(|proved| !proved.this_mesh));
}

#[test]
fn a_crash_is_taken_only_from_the_owner_announced_once_and_hidden_from_other_tenants() {
    let (snapshot, states, mut announcer) = (Fixture::new().snapshot, States::default(), Announcer::new(Time(1)));
    let mut reports = |by: u8, at: u64| {
        let condition = Condition::Exited { code: 3 };
        let entries =
            List::first([Entry { container: container(2), epoch: Epoch(1), condition, health: None, restarts: 0 }]);
        let (early_exits, copies, faults) = Default::default();
        let ending = Ending { at: Some(Time(at)), ..Ending::new(Epoch(1), EndCause::Crashed, Some(3)) };
        let report = Report { is_complete: true, entries, early_exits, copies, faults };
        states.set_own(site(by), report, [(container(2), ending)].into());
        announcer.news(&snapshot, &states.table()).len()
    };
    assert_eq!([reports(1, 9), reports(0, 2), reports(0, 2), reports(0, 3)], [0, 1, 0, 1]);
    let seen = [Caller::local(), tenant("acme"), tenant("zenith")].map(|who| snapshot.failures(&who, &states.table()));
    assert_eq!(seen.each_ref().map(Vec::len), [1, 1, 0]);
    assert!(seen[1][0].problem.ends_with("crashed with exit code 3"), "{seen:?}");
}

#[test]
fn a_receipt_and_its_proof_name_the_container_but_not_to_another_tenant() {
    let fixture = Fixture::new();
    let filter = RecordQuery { kind: Some("receipt".to_owned()), ..RecordQuery::default() };
    let (found, name) = (fixture.search(&Caller::local(), filter, 1_000).remove(0), register(1).name.to_string());
    assert!(found.record.summary.starts_with(&name) && found.container_name.as_ref() == Some(&name), "{found:?}");
    let proof = fixture.ledger().prove(&found.record.record).unwrap();
    let named = |caller: Caller| fixture.ledger().check_proof(&caller, &proof).proved.unwrap().container_name;
    assert_eq!([Caller::local(), tenant("acme")].map(named), [Some(name), None]);
}

#[test]
fn a_proof_names_no_site_to_another_tenant() {
    let mut fixture = Fixture::new();
    let actor = Actor { name: Text::clipped("ana"), via: Via::Token, site: site(1), entry: None };
    let home = Home { site: site(0), mandate: None, tenant: Some(Text::clipped("acme")) };
    let message = Message::Register(register(4)).with_attributes(Attributes::default().with(&home).with(&actor));
    let record = RecordId(fixture.mesh.say(0, message).0);
    fixture.follow();
    let proof = fixture.ledger().prove(&record).unwrap();
    let sites = |caller: Caller| {
        let proved = fixture.ledger().check_proof(&caller, &proof).proved.unwrap();
        [proved.author_name, proved.actor.unwrap().site_name]
    };
    assert_eq!([Caller::local(), tenant("acme")].map(sites), [["site-0", "site-1"]; 2]);
    assert_eq!(sites(tenant("zenith")), [site(0).short(), site(1).short()]);
}

#[test]
fn a_tenant_sees_only_its_own_containers_at_a_vehicle() {
    let snapshot = Fixture::new().snapshot;
    let bound = |caller: Caller| -> Vec<_> {
        let vehicles = super::vehicles::known(&snapshot, &caller, &States::default().table());
        vehicles.iter().flat_map(|vehicle| &vehicle.containers).map(|one| one.container).collect()
    };
    assert_eq!((bound(tenant("acme")), bound(tenant("other"))), (vec![container(2); 2], Vec::new()));
    assert_eq!(bound(Caller::local()).len(), 6, "three containers have the same two clients");
}

#[test]
fn only_a_validators_or_an_own_sites_announcement_of_a_recovery_leads_to_advice() {
    let recovery = LastRecovery { height: Height(1), plan: godwit_protocol::Hash::ZERO };
    for (n, is_advised) in [(1, true), (4, false)] {
        let mut fixture = Fixture::new();
        let attributes = Some(Arc::new(Attributes::default().with(&recovery)));
        let peer = Peer { attributes, announces: true, ..Peer::default() };
        Arc::make_mut(&mut fixture.snapshot.observed).sites.insert(site(n), peer);
        let (problems, _) = fixture.snapshot.judge_standing(fixture.mesh.now);
        assert_eq!(problems.iter().any(|one| one.problem.contains("follows a recovery")), is_advised, "site {n}");
    }
}

#[test]
fn a_site_before_0_4_0_gets_no_commands_and_health_names_it_and_such_vehicles() {
    use godwit_protocol::record::client::{ClientChange, ClientRecord};
    use godwit_protocol::version::{OLDEST_PEER_RULES, Software};

    let mut fixture = Fixture::new();
    let (client, name) =
        (godwit_protocol::ClientId::from(godwit_ledger::testing::client_key(7).verifying_key()), Text::clipped("bus"));
    let change = ClientChange::Enroll { client, name, address: Address([10, 77, 9, 1].into()) };
    fixture.mesh.say(0, Message::Client(ClientRecord { change, attributes: Attributes::default() }));
    fixture.follow();
    for (newest_rules, is_too_old) in [(OLDEST_PEER_RULES - 1, true), (OLDEST_PEER_RULES, false)] {
        let software = Software { version: Text::clipped("X"), newest_rules };
        let attributes = Some(Arc::new(Attributes::default().with(&software)));
        let peer = Peer { attributes, announces: true, ..Peer::default() };
        Arc::make_mut(&mut fixture.snapshot.observed).sites.insert(site(1), peer);

        let refusal = fixture.snapshot.check_takes_commands(&site(1)).err();
        assert_eq!(refusal.map(|problem| problem.kind), is_too_old.then_some(Kind::Conflict));
        assert!(fixture.snapshot.check_takes_commands(&site(2)).is_ok(), "a silent site may be of any release");
        let notes = fixture.snapshot.judge_releases(&[(client, newest_rules)].into());
        let named = ["site-1 runs godwit X", ": bus"].map(|text| notes.iter().any(|one| one.problem.contains(text)));
        assert_eq!((named, notes.is_empty()), ([is_too_old; 2], !is_too_old));
    }
}
