//! The fake site's implementation of the API's handles.

use std::sync::Arc;

use bytes::Bytes;
use godwit_ledger::block::Height;
use godwit_protocol::event::EndReason;
use godwit_protocol::record::amendment::Amendment;
use godwit_protocol::record::done::Done;
use godwit_protocol::record::membership::Proposal;
use godwit_protocol::{
    ClientId, ContainerId, Event, Hash, ImageId, Message, Millis, OfferId, RecordId, Signed, SiteId, Time,
};
use serde_json::json;
use tokio::sync::broadcast;
use tokio::sync::mpsc::{self, Receiver};

use super::{TIP, block, client, containers, health, log_lines, members, mesh, offers, sites, status, timeline};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::handles::*;
use crate::operation::{Operation, Target};
use crate::pending::Pending;
use crate::query::{Audience, Upload};
use crate::request::Notice;
use crate::view::*;

pub struct FakeSite {
    pub containers: Vec<ContainerView>,
    pub notices: broadcast::Sender<Notice>,
}

/// The handle of a site that knows no stores of backups.
struct NoBackups;

impl BackupApi for NoBackups {}

impl SiteHandle {
    /// The handles of a site that implements all of them in one type.
    pub(crate) fn of<S>(site: S, notices: broadcast::Sender<Notice>) -> Self
    where
        S: ReadApi + ContainerApi + VolumeApi + ImageApi + ClientApi + MeshApi + MembershipApi + ServiceApi,
    {
        let site = Arc::new(site);
        Self {
            reads: site.clone(),
            containers: site.clone(),
            volumes: site.clone(),
            images: site.clone(),
            backups: Arc::new(NoBackups),
            clients: site.clone(),
            mesh: site.clone(),
            membership: site.clone(),
            services: site,
            notices,
        }
    }
}

impl ReadApi for FakeSite {
    fn status(&self) -> Pending<StatusView> {
        Pending::ready(Ok(status()))
    }

    fn compose_support(&self) -> Pending<ComposeSupport> {
        Pending::ready(Ok(ComposeSupport::default()))
    }

    fn health(&self) -> Pending<HealthView> {
        Pending::ready(Ok(health()))
    }

    fn problems(&self, _: Caller) -> Pending<Vec<ProblemView>> {
        Pending::ready(Ok(Vec::new()))
    }

    fn sites(&self) -> Pending<Vec<SiteView>> {
        Pending::ready(Ok(sites()))
    }

    fn members(&self) -> Pending<MembersView> {
        Pending::ready(Ok(members()))
    }

    fn containers(&self) -> Pending<Vec<ContainerView>> {
        Pending::ready(Ok(self.containers.clone()))
    }

    fn shows(&self, caller: Caller, _: ContainerId) -> Pending<bool> {
        Pending::ready(Ok(caller.tenant.is_none()))
    }

    fn fleets(&self) -> Pending<Vec<FleetView>> {
        Pending::ready(Ok(Vec::new()))
    }

    fn clients(&self) -> Pending<Vec<ClientView>> {
        Pending::ready(Ok(vec![client()]))
    }

    fn overview(&self, _: Audience) -> Pending<Overview> {
        Pending::ready(Ok(overview()))
    }

    fn watch(&self, _: Audience) -> Pending<Receiver<OverviewEvent>> {
        let (events, receiver) = mpsc::channel(1);
        drop(events.try_send(OverviewEvent::Overview(overview())));
        Pending::ready(Ok(receiver))
    }

    fn site_usage(&self, _: SiteId) -> Pending<UsageSeries> {
        Pending::ready(Ok(usage()))
    }

    fn container_usage(&self, _: ContainerId) -> Pending<UsageSeries> {
        Pending::ready(Ok(usage()))
    }

    fn availability(&self) -> Pending<Vec<AvailabilityView>> {
        Pending::ready(Ok(Vec::new()))
    }

    fn offers(&self) -> Pending<Vec<OfferView>> {
        Pending::ready(Ok(offers()))
    }

    fn moves(&self, _: Caller, _: Option<ContainerId>) -> Pending<Vec<Move>> {
        Pending::ready(Ok(Vec::new()))
    }

    fn timeline(&self, _: OfferId) -> Pending<TimelineView> {
        Pending::ready(Ok(timeline()))
    }

    fn handoff(&self, _: OfferId) -> Pending<HandoffView> {
        Pending::ready(Ok(handoff()))
    }

    fn blocks(&self, from: Height, most: u16) -> Pending<Vec<BlockView>> {
        Pending::ready(Ok((from.0..=TIP).take(most.into()).map(block).collect()))
    }

    fn raw_blocks(&self, from: Height, most: u16) -> Pending<Vec<Vec<u8>>> {
        Pending::ready(Ok((from.0..=TIP).take(most.into()).map(|height| height.to_le_bytes().to_vec()).collect()))
    }

    fn find_records(&self, prefix: String) -> Pending<Vec<RecordId>> {
        let ids = [0x70, 0x71, 0x88].map(|byte| RecordId([byte; 32]));
        Pending::ready(Ok(ids.into_iter().filter(|id| id.to_string().starts_with(&prefix)).collect()))
    }

    fn search(&self, _: Caller, _: RecordQuery) -> Pending<RecordPage> {
        Pending::ready(Ok(RecordPage { records: Vec::new(), next: None, searched_to: 1 }))
    }

    fn prove(&self, record: RecordId) -> Pending<Vec<u8>> {
        Pending::ready(if record == RecordId([0x88; 32]) {
            Ok(include_bytes!("../../../../../tests/golden/valid.proof").to_vec())
        } else {
            Err(ApiProblem::new(Kind::NotFound, format!("no record {record}")))
        })
    }

    fn check_proof(&self, _: Caller, _: Bytes) -> Pending<ProofCheck> {
        Pending::ready(Ok(ProofCheck { valid: false, problem: None, proved: None }))
    }
}

impl ContainerApi for FakeSite {
    fn operate(&self, target: Target, operation: Operation) -> Pending<serde_json::Value> {
        Pending::ready(match (target, operation) {
            (Target::Container(id), Operation::Start) => elsewhere(id, "start").map(|()| json!(null)),
            (Target::Container(id), Operation::Stop) => elsewhere(id, "stop").map(|()| json!(null)),
            (Target::Container(id), Operation::Remove { force: false }) => {
                Err(ApiProblem::new(Kind::Conflict, format!("{id} runs")))
            }
            (_, Operation::Remove { .. }) => Ok(json!(null)),
            (Target::Container(container), Operation::Bind { add, .. }) => {
                elsewhere(container, "update").map(|()| json!(Updated { container, clients: add.into_inner() }))
            }
            (_, migration @ (Operation::Migrate { .. } | Operation::MigrateTo { .. })) => {
                let offer = offers().remove(0).offer;
                // A named site makes this one fail.
                let event = match migration {
                    Operation::Migrate { prefer: None, .. } => Event::Closed { offer, done: done(offer) },
                    _ => Event::Ended { offer, reason: EndReason::NoBids },
                };
                drop(self.notices.send(Notice::Committed { height: TIP, time: Time(5), event: Box::new(event) }));
                Ok(json!(offer))
            }
            (Target::ThisSite, Operation::Drain { on: true }) => {
                Ok(self.containers.iter().filter(|one| one.local).map(|one| json!(one.container)).collect())
            }
            (_, Operation::Drain { .. } | Operation::RemainingVolumes) => Ok(json!([])),
            (_, other) => return Pending::unsupported(other.scope().0),
        })
    }

    fn session(&self, _: Target, _: Operation, mut input: Receiver<ExecInput>) -> Pending<Receiver<ExecOutput>> {
        // Prints the caller's name, and echoes its input.
        let (output, read) = mpsc::channel(8);
        drop(output.try_send(ExecOutput::Stderr { data: Base64(Caller::current().name.into_bytes()) }));
        tokio::spawn(async move {
            while let Some(ExecInput::Stdin { data }) = input.recv().await {
                drop(output.send(ExecOutput::Stdout { data }).await);
            }
            drop(output.send(ExecOutput::Exit { code: 3 }).await);
        });
        Pending::ready(Ok(read))
    }

    fn deploy(&self, deploy: Deploy) -> Pending<ContainerView> {
        let subject = deploy.image.to_string();
        drop(self.notices.send(Notice::Progress { subject, task: "pull".to_owned(), done: 1, total: 2 }));
        let name = deploy.name.map_or_else(|| "made-up".to_owned(), |name| name.to_string());
        Pending::ready(Ok(ContainerView { name, memory_bytes: deploy.memory_bytes, ..containers().remove(0) }))
    }

    fn stats(&self, container: ContainerId) -> Pending<StatsView> {
        let ContainerView { name, owner, owner_name, cpu_m, memory_bytes, usage, .. } = containers().remove(0);
        Pending::ready(Ok(StatsView { container, name, owner, owner_name, cpu_m, memory_bytes, usage }))
    }

    fn logs(&self, _: ContainerId, tail: Option<u32>, follow: bool, _: bool) -> Pending<Receiver<LogItem>> {
        let (lines, read) = mpsc::channel(8);
        for line in log_lines().into_iter().rev().take(tail.map_or(8, |tail| tail as usize)).rev() {
            drop(lines.try_send(LogItem::Line(line)));
        }
        // A follower sees the engine die.
        if follow {
            drop(lines.try_send(LogItem::Cut(ApiProblem::new(Kind::Failed, "the engine is gone"))));
        }
        Pending::ready(Ok(read))
    }
}

impl VolumeApi for FakeSite {}

impl ImageApi for FakeSite {
    fn list(&self, _: Caller) -> Pending<ImageList> {
        Pending::ready(Ok(ImageList { images: Vec::new(), upload_limit_bytes: 1 << 20 }))
    }

    fn resolve(&self, _: Caller, image: String) -> Pending<String> {
        Pending::ready(Ok(image))
    }

    fn pull(&self, pull: PullImage) -> Pending<ImageView> {
        Pending::ready(Ok(ImageView { image: ImageId([5; 32]), names: vec![pull.image.to_string()] }))
    }

    fn load(&self, load: LoadImage) -> Pending<ImageView> {
        Pending::ready(Ok(ImageView {
            image: ImageId([5; 32]),
            names: load.name.iter().map(ToString::to_string).collect(),
        }))
    }

    fn upload(&self, upload: Upload) -> Pending<ImageView> {
        Pending::ready(Ok(ImageView { image: ImageId([9; 32]), names: upload.name.into_iter().collect() }))
    }

    fn remove(&self, _: Caller, _: String) -> Pending<()> {
        Pending::ready(Ok(()))
    }
}

impl ClientApi for FakeSite {
    fn enroll(&self, enroll: Enroll) -> Pending<Enrolled> {
        Pending::ready(Ok(Enrolled { client: enroll.client, name: enroll.name.to_string(), address: client().address }))
    }

    fn unenroll(&self, _: ClientId) -> Pending<()> {
        Pending::ready(Ok(()))
    }
}

impl MeshApi for FakeSite {
    fn parameters(&self) -> Pending<MeshView> {
        Pending::ready(Ok(mesh()))
    }

    fn parameters_with_vehicles(&self) -> Pending<MeshView> {
        self.parameters()
    }

    fn approve(&self, _: Proposal) -> Pending<Signed<Proposal>> {
        // A site that is stopping drops the request.
        Pending::channel().1
    }

    fn submit(&self, _: Message) -> Pending<RecordId> {
        Pending::ready(Ok(RecordId([7; 32])))
    }

    fn amend(&self, _: Amendment, _: bool) -> Pending<RecordId> {
        Pending::ready(Ok(RecordId([7; 32])))
    }
}

impl MembershipApi for FakeSite {}

impl ServiceApi for FakeSite {}

fn elsewhere(container: ContainerId, what: &str) -> Result<(), ApiProblem> {
    match containers().iter().find(|c| c.container == container) {
        Some(found) if found.local => Ok(()),
        Some(found) => Err(ApiProblem::new(Kind::Conflict, format!("{} is at {}", found.name, found.owner_name))
            .remedy(format!("{what} it at {}", found.owner_name))),
        None => Err(ApiProblem::new(Kind::NotFound, format!("no container {container}"))),
    }
}

fn done(offer: OfferId) -> Done {
    Done { offer, spans: Default::default(), bytes: godwit_protocol::Bytes(1), late_root: Hash::ZERO }
}

fn usage() -> UsageSeries {
    UsageSeries {
        step_ms: Millis(10_000),
        cpu_limit_m: None,
        memory_limit_bytes: None,
        gpu_limit: None,
        points: Vec::new(),
        note: None,
    }
}

fn overview() -> Overview {
    let status = status();
    Overview {
        now_ms: status.block_time,
        site: status.site,
        mesh: status.mesh,
        mesh_name: status.mesh_name,
        height: status.height,
        rules: status.rules,
        totals: ContainerTotals::default(),
        sites: Vec::new(),
        containers: Vec::new(),
        vehicles: Vec::new(),
        handoffs: Vec::new(),
    }
}

fn handoff() -> HandoffView {
    let offer = offers().remove(0);
    let summary = Move {
        actor: None,
        offer: offer.offer,
        container: offer.container,
        container_name: offer.container_name.clone(),
        why: offer.why.clone(),
        state: offer.state,
        source: offer.source,
        source_name: offer.source_name.clone(),
        target: offer.winner,
        target_name: offer.winner_name.clone(),
        opened_ms: offer.opened,
        predicted_downtime_ms: None,
        downtime_ms: None,
        total_ms: None,
        bytes: None,
        ended: None,
    };
    HandoffView { summary, offer, timeline: timeline(), verdict: None, waterfall: Vec::new() }
}
