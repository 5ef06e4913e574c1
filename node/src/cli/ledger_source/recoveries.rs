//! The flag by which an auditor accepts a recovery, and the texts for one that stops a command or is passed.

use clap::Args;
use godwit_ledger::recover::{Accepted, Break};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_protocol::Hash;

/// The recoveries that a command continues through.
#[derive(Args, Debug)]
pub struct AcceptArgs {
    /// Continue through the recovery of a lost quorum whose block has this hash; may be repeated
    #[arg(long = "accept-recovery", value_name = "HASH")]
    recoveries: Vec<Hash>,
}

impl AcceptArgs {
    pub(in crate::cli) fn accepted(&self) -> Accepted {
        Accepted::new(self.recoveries.iter().copied(), [])
    }
}

/// The error of a command that has met a recovery which is not accepted.
pub(in crate::cli) fn stopped(command: &str, at: Break) -> CliError {
    CliError::Input {
        what: command.to_owned(),
        reason: at.to_string(),
        remedy: format!(
            "any member can make such a block, so ask the mesh's operators whether they ran `godwit recover`, and compare \
             the hash with theirs. If it is the same, pass `--accept-recovery {}`",
            at.block
        ),
    }
}

/// One line about a recovery that a command has continued through.
pub(in crate::cli) fn passed(at: &Break) -> String {
    format!("block {} was accepted without a quorum; its hash is {}", at.height, at.block)
}

/// Names the recoveries on standard error, for a command whose output is a file.
pub(in crate::cli) fn remark(recoveries: &[Break], out: Out) {
    if out.json && !recoveries.is_empty() {
        eprintln!("{}", serde_json::json!({ "recoveries": recoveries }));
    }
    for at in recoveries {
        out.remark(&format!("recovery: {}", passed(at)));
    }
}

/// A ledger for tests.
#[cfg(test)]
pub(in crate::cli) mod testing {
    use godwit_ledger::block::Committed;
    use godwit_ledger::genesis::VersionedGenesis;
    use godwit_ledger::recover;
    use godwit_ledger::testing::{Mesh, key, register, site};
    use godwit_protocol::Message;
    use godwit_protocol::version::NEWEST_RULES;

    /// Block 1 registers a container. In block 2, site 0 goes on without the other three validators.
    pub fn recovered() -> (VersionedGenesis, Vec<Committed>) {
        let mut mesh = Mesh::founded_at(NEWEST_RULES);
        mesh.say(0, Message::Register(register(1)));
        let plan = recover::plan(&mesh.state, site(0), &[1, 2, 3].map(site).into()).unwrap();
        let tips = vec![recover::sign_tip(&mesh.state, &key(0), &plan)];
        let block = recover::build(&mesh.state, &key(0), mesh.now, (plan, Vec::new()), tips).unwrap();
        let signature = recover::sign(&mesh.state, &key(0), &block).unwrap();
        mesh.chain.push(recover::certify(block, vec![signature]).unwrap());
        (VersionedGenesis { rules: NEWEST_RULES, body: mesh.genesis }, mesh.chain)
    }
}
