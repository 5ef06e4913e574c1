//! Answers the API's reads, each from memory or from the block store.

use std::ops::Range;

use bytes::Bytes;
use godwit_api::caller::Caller;
use godwit_api::handles::ReadApi;
use godwit_api::pending::Pending;
use godwit_api::query::Audience;
use godwit_api::view::*;
use godwit_containers::config::EngineKind;
use godwit_ledger::block::Height;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, OfferId, RecordId, SiteId};
use tokio::sync::mpsc::Receiver;

use super::Reads;
use super::overview::Watcher;

#[deny(clippy::missing_trait_methods)]
impl ReadApi for Reads {
    fn status(&self) -> Pending<StatusView> {
        self.view(|snapshot, parts| Ok(parts.status(snapshot)))
    }

    fn compose_support(&self) -> Pending<ComposeSupport> {
        self.view(|snapshot, parts| {
            let fleets = parts.context.mandate().is_some_and(|mandate| mandate.body.commands);
            Ok(ComposeSupport {
                fleets,
                fleet_directories: true,
                cut_off: snapshot.standing.is_cut_off,
                other_engine: !matches!(parts.context.config.engine, EngineKind::Docker(_)),
                strict: true,
                architectures: snapshot.architectures(),
            })
        })
    }

    fn health(&self) -> Pending<HealthView> {
        Pending::spawn(self.clone().health())
    }

    fn problems(&self, caller: Caller) -> Pending<Vec<ProblemView>> {
        Pending::spawn(self.clone().problems(caller))
    }

    fn sites(&self) -> Pending<Vec<SiteView>> {
        self.view(|snapshot, parts| Ok(snapshot.sites(now(), &parts.context.net)))
    }

    fn machines(&self) -> Pending<MachinesView> {
        self.view(|snapshot, _| Ok(godwit_daemon_core::passages::matrix(snapshot)))
    }

    fn members(&self) -> Pending<MembersView> {
        self.view(|snapshot, _| Ok(snapshot.members()))
    }

    fn containers(&self) -> Pending<Vec<ContainerView>> {
        self.view(|snapshot, parts| Ok(snapshot.containers(&parts.states.table())))
    }

    fn reboots(&self) -> Pending<RebootRound> {
        self.view(|snapshot, _| Ok(snapshot.reboots(now())))
    }

    fn fleets(&self) -> Pending<Vec<FleetView>> {
        self.view(|snapshot, parts| Ok(snapshot.fleets(&parts.states.table())))
    }

    fn shows(&self, caller: Caller, container: ContainerId) -> Pending<bool> {
        self.view(move |snapshot, _| Ok(snapshot.shows(&caller, &container)))
    }

    fn clients(&self) -> Pending<Vec<ClientView>> {
        self.view(|snapshot, _| Ok(snapshot.clients()))
    }

    fn vehicles(&self, caller: Caller, page: Range<usize>) -> Pending<VehiclePage> {
        Pending::spawn(self.clone().vehicles(caller, page))
    }

    fn vehicle(&self, caller: Caller, name: String) -> Pending<VehicleView> {
        Pending::spawn(self.clone().vehicle(caller, name))
    }

    fn overview(&self, audience: Audience) -> Pending<Overview> {
        self.view(move |snapshot, parts| Ok(Watcher::new(audience).overview(snapshot, &parts.states.table(), now())))
    }

    fn watch(&self, audience: Audience) -> Pending<Receiver<OverviewEvent>> {
        Pending::ready(self.watch(audience))
    }

    fn site_usage(&self, site: SiteId) -> Pending<UsageSeries> {
        let reads = self.clone();
        self.view(move |snapshot, _| Ok(reads.site_usage(snapshot, site)))
    }

    fn container_usage(&self, container: ContainerId) -> Pending<UsageSeries> {
        let reads = self.clone();
        Pending::spawn(async move { reads.container_usage(container).await })
    }

    fn availability(&self) -> Pending<Vec<AvailabilityView>> {
        self.view(|snapshot, _| Ok(snapshot.availability()))
    }

    fn offers(&self) -> Pending<Vec<OfferView>> {
        self.view(|snapshot, _| Ok(snapshot.history.offers()))
    }

    fn moves(&self, caller: Caller, only: Option<ContainerId>) -> Pending<Vec<Move>> {
        self.view(move |snapshot, _| {
            let is_wanted = |id: &ContainerId| only.is_none_or(|only| snapshot.state.leader(&only) == *id);
            Ok(snapshot.history.moves(|id| is_wanted(id) && snapshot.shows(&caller, id)))
        })
    }

    fn timeline(&self, offer: OfferId) -> Pending<TimelineView> {
        self.view(move |snapshot, parts| {
            Ok(parts.states.table().add_early_exit(snapshot.timeline(&offer)?, &snapshot.history))
        })
    }

    fn handoff(&self, offer: OfferId) -> Pending<HandoffView> {
        let states = self.parts.states.clone();
        self.stored(move |ledger| {
            let (history, states) = (&ledger.snapshot.history, states.table());
            let handoff = ledger.handoff(&offer)?;
            Ok(HandoffView { timeline: states.add_early_exit(handoff.timeline, history), ..handoff })
        })
    }

    fn explain(&self, offer: OfferId) -> Pending<Explanation> {
        self.stored(move |ledger| ledger.explain(&offer))
    }

    fn blocks(&self, from: Height, most: u16) -> Pending<Vec<BlockView>> {
        self.stored(move |ledger| ledger.blocks(from, most))
    }

    fn raw_blocks(&self, from: Height, most: u16) -> Pending<Vec<Vec<u8>>> {
        match self.parts.context.retention.store_of(from).zip(self.backups.get().and_then(std::sync::Weak::upgrade)) {
            Some((store, backups)) => Pending::spawn(async move { backups.stored_blocks(&store, from.0, most).await }),
            None => self.stored(move |ledger| ledger.raw(from, most)),
        }
    }

    fn find_records(&self, prefix: String) -> Pending<Vec<RecordId>> {
        self.stored(move |ledger| ledger.find(&prefix))
    }

    fn search(&self, caller: Caller, filter: RecordQuery) -> Pending<RecordPage> {
        self.stored(move |ledger| ledger.search(&caller, &filter))
    }

    fn prove(&self, record: RecordId) -> Pending<Vec<u8>> {
        self.stored(move |ledger| ledger.prove(&record))
    }

    fn check_proof(&self, caller: Caller, proof: Bytes) -> Pending<ProofCheck> {
        self.stored(move |ledger| Ok(ledger.check_proof(&caller, &proof)))
    }
}
