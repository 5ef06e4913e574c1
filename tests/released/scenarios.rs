//! The blocks that released rules accepted give the same events and roots, and the records that they refused are still refused.

use anyhow::{Context, Result, ensure};
use godwit_ledger::block::Block;
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::record::SignedRecord;
use godwit_ledger::rules::{validate, verify_records};
use godwit_ledger::state::State;
use godwit_protocol::{Time, decode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::sample::unhex;
use crate::{Release, V3, V4, V5, ensure_same};

/// One test of the release's ledger, as its test mesh saw it. Bytes are in hexadecimal.
#[derive(Deserialize)]
struct Scenario {
    name: String,
    rules: u16,
    genesis: String,
    steps: Vec<Step>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Step {
    Committed { block: String, events: Value },
    Refused { refused: String, at: Time },
}

#[test]
fn rules_3_accept_and_refuse_what_they_did_in_the_release() -> Result<()> {
    check_scenarios(V3)
}

#[test]
fn rules_4_accept_and_refuse_what_they_did_in_the_release() -> Result<()> {
    check_scenarios(V4)
}

#[test]
fn rules_5_accept_and_refuse_what_they_did_in_the_release() -> Result<()> {
    check_scenarios(V5)
}

fn check_scenarios(release: Release) -> Result<()> {
    let text = release.text("scenarios.jsonl")?;
    ensure!(text.lines().count() > 40, "scenarios are missing");
    for line in text.lines() {
        let Scenario { name, rules, genesis, steps } = serde_json::from_str(line)?;
        let mut state = State::founded(&VersionedGenesis { rules, body: decode(&unhex(&genesis)?)? });
        for (number, step) in steps.iter().enumerate() {
            replay(&mut state, step).with_context(|| format!("{name}, step {number}"))?;
        }
    }
    Ok(())
}

fn replay(state: &mut State, step: &Step) -> Result<()> {
    match step {
        Step::Committed { block, events } => {
            let block: Block = decode(&unhex(block)?)?;
            // The header has the state root.
            let applied = validate(state, &block, &verify_records(&state.mesh(), &block)?)?;
            ensure_same("events", events, &json!(applied.events))?;
            *state = applied.state;
        }
        Step::Refused { refused, at } => {
            let record = decode::<SignedRecord>(&unhex(refused)?)?.verify(&state.mesh())?;
            ensure!(state.check(&record, *at).is_err(), "a refused `{}` is accepted now", record.body.message.name());
        }
    }
    Ok(())
}
