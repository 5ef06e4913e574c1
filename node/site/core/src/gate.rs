//! The gate that refuses changes while the mesh [awaits its upgrade](awaits_upgrade).
//!
//! Behind the shut gate a site keeps its containers running: it starts them, renews their leases, takes them over, backs them up,
//! and finishes open handoffs and updates. It serves reads, and what an upgrade needs, such as changes of members and free disk space.
//!
//! The gate stands before operations, before this site's records, and before the keepers that would begin a change. The site's state
//! machine opens no offer and makes no bid.
//!
//! Invariant: the gate opens with the block of the upgrade, without a restart, and never shuts again.

use godwit_api::error::ApiProblem;
use godwit_api::operation::Operation;
use godwit_ledger::state::State;
use godwit_protocol::Message;
use godwit_protocol::version::awaits_upgrade;

pub const fn is_shut(state: &State) -> bool {
    awaits_upgrade(state.rules())
}

pub fn check(state: &State) -> Result<(), ApiProblem> {
    godwit_api::gate::check(state.rules())
}

/// Refuses a record that begins a change, or that the rules in force lack.
pub fn check_record(state: &State, message: &Message) -> Result<(), ApiProblem> {
    let is_change = matches!(message, Message::Client(_) | Message::Profile(_) | Message::Fleet(_));
    if is_change || message.since_rules() > state.rules() { check(state) } else { Ok(()) }
}

pub fn check_operation(state: &State, operation: &Operation) -> Result<(), ApiProblem> {
    if passes(operation) { Ok(()) } else { check(state) }
}

/// Whether an operation passes the shut gate.
const fn passes(operation: &Operation) -> bool {
    // No wildcard: a new operation does not compile until it is judged here.
    match operation {
        Operation::Copy(_, action) | Operation::CopyKept(.., action) => action.is_read(),
        Operation::Drain { on } => !*on,
        Operation::Start
        | Operation::Stop
        | Operation::Restart
        | Operation::Wake
        | Operation::Exec(_)
        // Only a running container serves the request, because the gate stands before each deployment and each move too.
        | Operation::Serve(_)
        // These end what has begun.
        | Operation::CancelUpdate
        | Operation::FetchVolume { .. }
        | Operation::ExpireVolume(..)
        // These save data, or free the disk.
        | Operation::CreateBackup(_)
        | Operation::BackUp { .. }
        | Operation::BackUpVolume(..)
        | Operation::ShareBackups(..)
        | Operation::Images(..)
        | Operation::SetAside(_)
        // These only read.
        | Operation::Logs { .. }
        | Operation::Follow { .. }
        | Operation::TimedLogs { .. }
        | Operation::Stats
        | Operation::Usage(_)
        | Operation::Inspect
        | Operation::Transfer
        | Operation::Runs
        | Operation::PodReport
        | Operation::Vehicle(_)
        | Operation::VehicleRules
        | Operation::Mandate
        | Operation::DrainReport
        | Operation::DiskUse
        | Operation::Volumes(_)
        | Operation::RemainingVolumes
        | Operation::Predecessors(_)
        | Operation::DockerVolume(_)
        | Operation::Specification(..)
        | Operation::LendImage(..)
        | Operation::ImageBuilt(_)
        | Operation::Fleet(_) => true,
        Operation::Deploy { .. }
        | Operation::Admit(_)
        | Operation::Resolve(_)
        | Operation::Remove { .. }
        | Operation::TerminatePod { .. }
        | Operation::Sleep
        // The answer would say that the container can move.
        | Operation::Check { .. }
        | Operation::Migrate { .. }
        | Operation::MigrateTo { .. }
        | Operation::MigrateRestarting { .. }
        | Operation::DrainBy(_)
        | Operation::Bind { .. }
        | Operation::Protect { .. }
        | Operation::Revise(_)
        | Operation::Update(..)
        | Operation::RollBack(..)
        | Operation::Constrain(_)
        | Operation::RemoveVolume(..)
        | Operation::MoveVolume(..)
        | Operation::Restore { .. }
        | Operation::RestoreBackup(..) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use godwit_api::application::StagedBackup;
    use godwit_api::operation::{FleetQuestion, Local, SetAsideAction, VolumeScope};
    use godwit_api::view::{DrainDeadline, FileAction};
    use godwit_ledger::block::Height;
    use godwit_ledger::testing::{Mesh, site};
    use godwit_protocol::record::client::ClientChange;
    use godwit_protocol::record::user::UserChange;
    use godwit_protocol::record::volume::VolumeEntry;
    use godwit_protocol::version::{FIRST_RULES, NEWEST_RULES, OLDEST_RUN_RULES};
    use godwit_protocol::volume::VolumeId;
    use godwit_protocol::{ClientId, Hash, ImageId, RecordId, Time};

    use super::*;

    const REFUSED: &str = "admit bind check constrain copy-in deploy drain-on drain-by migrate migrate-restarting migrate-to \
        move-volume protect remove remove-volume resolve restore restore-backup revise sleep terminate-pod";

    /// At least one of each operation, but for the two that need a request's `Tenancy`. Those end in a `Revise`.
    fn operations() -> Vec<Operation> {
        let stored = include_str!("../../../../tests/released/v3/wire/remote/operations.jsonl");
        let mut all: Vec<Operation> = stored.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let (of, name) = (|| VolumeScope { tenant: None, scope: Hash::ZERO }, || "data".to_owned());
        let entry = || VolumeEntry { id: VolumeId::new(Hash::ZERO, "data"), site: site(0), since: Height(1) };
        let deploy = all.iter().find_map(|one| if let Operation::Admit(deploy) = one { Some(deploy) } else { None });
        let backup = StagedBackup { deploy: (**deploy.unwrap()).clone(), directory: tempfile::tempdir().unwrap() };
        all.extend([
            Operation::Drain { on: false },
            Operation::DrainBy(DrainDeadline { within_ms: 1, comes_back: false }),
            Operation::DrainReport,
            Operation::Copy(None, FileAction::Read { path: name() }),
            Operation::MoveVolume(of(), name(), site(1)),
            Operation::ExpireVolume(entry(), ClientId([1; 32]), Time(1)),
            Operation::FetchVolume { entry: entry(), tenant: None, bytes: 1 },
            Operation::RemainingVolumes,
            Operation::Predecessors(of()),
            Operation::VehicleRules,
            Operation::DiskUse,
            Operation::SetAside(SetAsideAction::List),
            Operation::Sleep,
            Operation::Wake,
            Operation::ImageBuilt(ImageId([1; 32])),
            Operation::CreateBackup(Default::default()),
            Operation::RestoreBackup(None, Box::default()),
            Operation::ShareBackups(Default::default(), None),
            Operation::MigrateTo { site: site(1), force: false },
            Operation::DockerVolume(name()),
            Operation::MigrateRestarting { prefer: None, to: None },
            Operation::Transfer,
            Operation::Runs,
            Operation::Fleet(FleetQuestion::Heartbeat),
            Operation::BackUpVolume(of(), name(), None),
            Operation::Constrain(Box::default()),
            Operation::BackUp { files_only: false },
            Operation::Restore { backup: Local::new(backup), files_only: false },
        ]);
        all
    }

    /// The variant's name in kebab case.
    fn name(operation: &Operation) -> String {
        let variant = format!("{operation:?}");
        let letters = variant.chars().take_while(char::is_ascii_alphabetic);
        let words: String = letters.flat_map(|c| c.is_uppercase().then_some('-').into_iter().chain([c])).collect();
        words[1..].to_lowercase()
    }

    #[test]
    fn the_gate_refuses_each_change_with_one_message_until_the_upgrade() {
        let all = operations();
        let names: BTreeSet<String> = all.iter().map(name).collect();
        // Serde's error lists the variants, each between backticks.
        let listing = serde_json::from_str::<Operation>("\"none\"").unwrap_err().to_string();
        let variants: Vec<&str> = listing.split('`').skip(3).step_by(2).collect();
        let missing: Vec<_> = variants.iter().filter(|variant| !names.contains(**variant)).collect();
        assert!(variants.contains(&"start") && missing.is_empty(), "{missing:?} of {listing}");

        for rules in FIRST_RULES..=NEWEST_RULES {
            let state = Mesh::founded_at(rules).state;
            for operation in &all {
                let kind = match operation {
                    Operation::Drain { on: true } => "drain-on".to_owned(),
                    Operation::Copy(_, action) | Operation::CopyKept(.., action) if !action.is_read() => {
                        "copy-in".to_owned()
                    }
                    other => name(other),
                };
                let is_refused = rules < OLDEST_RUN_RULES && REFUSED.split_whitespace().any(|word| word == kind);
                let remedy = check_operation(&state, operation).err().and_then(|problem| problem.remedy);
                assert_eq!(remedy.as_deref(), is_refused.then_some("run `godwit upgrade`"), "{kind}, rules {rules}");
            }
        }
    }

    #[test]
    fn the_gate_refuses_a_record_that_is_a_change_or_that_the_rules_lack() {
        let change = ClientChange::Unenroll { client: ClientId([1; 32]) };
        let unenroll =
            Message::Client(godwit_protocol::record::client::ClientRecord { change, attributes: Default::default() });
        let attribution: Message = UserChange::Attribution(RecordId([1; 32])).into();
        for rules in FIRST_RULES..=NEWEST_RULES {
            let state = Mesh::founded_at(rules).state;
            let passed = [&unenroll, &attribution].map(|message| check_record(&state, message).is_ok());
            assert_eq!(passed, [rules >= OLDEST_RUN_RULES, rules >= attribution.since_rules()], "rules {rules}");
        }
    }
}
