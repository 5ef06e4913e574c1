//! `godwit genesis`: creates and shows the document that founds a mesh.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand};
use godwit_config::storage::genesis;
use godwit_ledger::block::tolerated;
use godwit_ledger::genesis::{Genesis, VersionedGenesis};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{fields, moment};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::record::membership::Role;
use godwit_protocol::version::{NEWEST_RULES, OLDEST_RUN_RULES};
use godwit_protocol::{Address, Time};
use serde::Serialize;

use crate::cli::founding::{DEFAULT_CLOCK_BOUND_MS, DEFAULT_RANGE};
use crate::cli::members::{members_table, read_members};

/// `godwit genesis`.
#[derive(Debug, Subcommand)]
pub enum GenesisCommand {
    /// Create a genesis file from the member lines of the founding sites
    #[command(after_help = "\
Examples:
  godwit genesis create --name harbour --out genesis.toml porto.json faro.json lagos.json sines.json
  cat *.json | godwit genesis create --name harbour --network 10.90.0.0/16 --out genesis.toml -

MEMBER is a file with the line that `godwit init` printed, the line itself, or - for standard input.
n validators tolerate fewer than n/3 that crash or lie, so four tolerate one. A mesh has at most 31 validators.")]
    Create(CreateArgs),
    /// Validate a genesis file and print its mesh and members
    #[command(after_help = "Examples:\n  godwit genesis show /etc/godwit/genesis.toml")]
    Show {
        /// The genesis file
        #[arg(default_value = "/etc/godwit/genesis.toml")]
        file: PathBuf,
    },
}

/// `godwit genesis create`.
#[derive(Args, Debug)]
pub struct CreateArgs {
    /// Files with member lines, the lines themselves, or - for standard input
    #[arg(required = true, value_name = "MEMBER")]
    pub members: Vec<String>,
    /// The mesh's name
    #[arg(long)]
    pub name: String,
    /// The address range for containers; it must not overlap any site's own network
    #[arg(long, value_name = "IPV4/PREFIX", default_value = DEFAULT_RANGE, value_parser = input::range)]
    pub network: (std::net::Ipv4Addr, u8),
    /// The largest clock skew between validators, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = DEFAULT_CLOCK_BOUND_MS, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    pub clock_bound_ms: u64,
    /// The rules version that the mesh begins at; 5 lets sites of Godwit 0.4.0 join
    #[arg(long, value_name = "VERSION", default_value_t = NEWEST_RULES,
        value_parser = clap::value_parser!(u16).range(i64::from(OLDEST_RUN_RULES)..=i64::from(NEWEST_RULES)))]
    pub rules: u16,
    /// The file to write, as JSON if it ends in .json [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    pub out: Option<PathBuf>,
}

/// Runs a subcommand of `godwit genesis`.
pub fn run(command: GenesisCommand, out: Out) -> Result<(), CliError> {
    match command {
        GenesisCommand::Create(args) => create(&args, out),
        GenesisCommand::Show { file } => show(&file, out),
    }
}

/// A mesh as `genesis create` and `genesis show` print it.
#[derive(Serialize)]
struct GenesisSummary<'a> {
    mesh: godwit_protocol::MeshId,
    file: Option<&'a Path>,
    rules: u16,
    genesis: &'a Genesis,
}

impl<'a> GenesisSummary<'a> {
    fn of(genesis: &'a VersionedGenesis, file: &'a Path) -> Self {
        Self { mesh: genesis.mesh(), file: Some(file), rules: genesis.rules, genesis: &genesis.body }
    }
}

/// `godwit genesis create`.
fn create(args: &CreateArgs, out: Out) -> Result<(), CliError> {
    let mut members = Vec::new();
    for source in &args.members {
        members.extend(read_members(source)?);
    }
    members.sort_by_key(|member| member.site);
    let founded = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    let refused = |what: &str, reason: String| CliError::Input {
        what: what.to_owned(),
        reason,
        remedy: "see `godwit genesis create --help`".to_owned(),
    };
    let body = Genesis {
        name: Text::new(&args.name).map_err(|long| refused("--name", long.to_string()))?,
        founded: Time(u64::try_from(founded).unwrap_or(u64::MAX)),
        network: Address(args.network.0),
        prefix: args.network.1,
        clock_bound_ms: args.clock_bound_ms,
        members: List::new(members).map_err(|long| refused("MEMBER", long.to_string()))?,
    };
    let genesis = VersionedGenesis { rules: args.rules, body };
    genesis.check().map_err(|bad| refused("the genesis", bad.to_string()))?;
    if let few @ (2 | 3) = validators(&genesis.body) {
        out.remark(&format!(
            "warning: {few} validators commit only while all of them are up, and losing one permanently loses the \
             mesh. Use four: one can be any small Linux machine without Docker"
        ));
    }
    match &args.out {
        Some(file) => {
            genesis::create(file, &genesis)?;
            let founded = GenesisSummary::of(&genesis, file);
            out.show(&founded, summary_text)
        }
        None if out.json => out.json(&genesis::Document::from(&genesis)),
        None => out.text(&genesis::to_text(&genesis)),
    }
}

/// `godwit genesis show`.
fn show(file: &Path, out: Out) -> Result<(), CliError> {
    let genesis = genesis::load(file)?;
    out.show(&GenesisSummary::of(&genesis, file), summary_text)
}

fn validators(genesis: &Genesis) -> usize {
    genesis.members.iter().filter(|member| member.role == Role::Validator).count()
}

fn summary_text(founded: &GenesisSummary<'_>) -> String {
    let genesis = founded.genesis;
    let validators = validators(genesis);
    let mut text = fields(&[
        ("mesh", founded.mesh.to_string()),
        ("name", genesis.name.to_string()),
        ("founded", format!("{} UTC", moment(genesis.founded))),
        ("rules", format!("{} at the first block", founded.rules)),
        ("containers", format!("{}/{}", genesis.network, genesis.prefix)),
        ("members", format!("{}, {validators} of them validators", genesis.members.len())),
        ("may fail", format!("{} of {validators} validators, in any way", tolerated(validators))),
    ]);
    text.push('\n');
    text.push_str(&members_table(&genesis.members));
    text
}
