//! Describes the records about fleets for people.

use godwit_protocol::ContainerId;
use godwit_protocol::fleet::{Rule, Slot};
use godwit_protocol::record::fleet::{Definition, FleetChange, FleetRecord, Target, Verdict};

use super::History;

impl History {
    /// Notes a fleet's name. The ledger gives no container a fleet's id.
    pub(super) fn name_fleet(&mut self, record: &FleetRecord) {
        match &record.change {
            FleetChange::Define(new) => self.name_container(ContainerId(record.fleet.0), new.name.as_str()),
            FleetChange::Remove => self.retire_name(ContainerId(record.fleet.0)),
            _ => {}
        }
    }

    /// The name of the fleet that a record defines or removes.
    pub fn changed_fleet(&self, record: &FleetRecord) -> Option<String> {
        match &record.change {
            FleetChange::Define(new) => Some(new.name.to_string()),
            FleetChange::Remove => Some(self.container(&ContainerId(record.fleet.0))),
            _ => None,
        }
    }
}

pub(super) fn describe(record: &FleetRecord, names: &History) -> String {
    let turn = |slot: &Slot, revision: &u32| match slot {
        Slot::Replica(number) => format!("revision {revision} for replica {number}"),
        Slot::Site(site) => format!("revision {revision} at {site}"),
        Slot::Client(client) => format!("revision {revision} for client {}", client.short()),
    };
    let content = match &record.change {
        FleetChange::Define(new) => definition(new),
        FleetChange::Remove => "removed".to_owned(),
        FleetChange::Keep(revision) => format!("keeps revision {revision}"),
        FleetChange::Bid(bid) => format!("room for {}", bid.room),
        FleetChange::Claim(slot, revision) => turn(slot, revision),
        FleetChange::End(slot, revision, Verdict::Passed) => format!("{} has passed", turn(slot, revision)),
        FleetChange::End(slot, revision, Verdict::Failed(why)) => format!("{} has failed: {why}", turn(slot, revision)),
        FleetChange::End(slot, revision, Verdict::Released) => format!("{} is put off", turn(slot, revision)),
        FleetChange::Stage(member, stage) => {
            format!("{} is {}", names.container(member), format!("{stage:?}").to_lowercase())
        }
        FleetChange::Obstacle(revision, why) => format!("revision {revision}: {why}"),
        FleetChange::Silent(site, span) => format!("{} has been silent for {} s", names.site(site), span.0 / 1000),
    };
    format!("fleet {}: {content}", record.fleet.short())
}

fn definition(Definition { name, terms, target, .. }: &Definition) -> String {
    let rule = match terms.rule {
        _ if terms.is_stopped => "stopped".to_owned(),
        Rule::Replicas(count) => format!("{count} replicas"),
        Rule::EverySite => "at every site".to_owned(),
        Rule::EachClient => "for each client".to_owned(),
    };
    match target {
        Target::Same => format!("{name}, {rule}"),
        Target::New(release) => format!("{name}, {rule}, a new revision with {}", release.image.reference),
        Target::Stored(number) => format!("{name}, {rule}, to revision {number}"),
    }
}
