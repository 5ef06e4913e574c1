//! What can be typed.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

use super::commands::{
    audit, client, config, containers, deploy, doctor, export, follow, genesis, host, init, log, member, migrate,
    proof, rebuild, reclaim, run, status,
};
use super::endpoint::Endpoint;
use super::settings::SettingArgs;
use crate::runtime::migration::helpers;

const EXAMPLES: &str = "\
A mesh of four sites:
  each site:    godwit init --name porto            prints the site's member line
  one site:     godwit genesis create --name harbour --out genesis.toml porto.json faro.json lagos.json sines.json
  each site:    copy genesis.toml to /etc/godwit/genesis.toml; godwit doctor; godwit run
A container:
  godwit deploy --memory 128m --cpus 0.5 redis:7
  godwit ps
  godwit migrate redis --wait

`godwit COMMAND --help` shows examples of each command.";

/// Godwit moves running containers between edge sites without stopping them, and without a central cloud.
#[derive(Debug, Parser)]
#[command(name = "godwit", version, after_help = EXAMPLES, disable_help_subcommand = true, max_term_width = 100)]
pub struct Cli {
    /// The site's API: the path of its socket, or http://127.0.0.1:PORT [default: the configured socket]
    #[arg(long, global = true, env = "GODWIT_API", value_name = "SOCKET|URL")]
    pub api: Option<Endpoint>,
    /// The file with the API's token, for an http:// API [or the variable GODWIT_API_TOKEN]
    #[arg(long, global = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Print JSON instead of tables
    #[arg(long, global = true)]
    pub json: bool,
    /// The configuration file [default: /etc/godwit/godwit.toml]
    #[arg(long, short = 'c', global = true, env = "GODWIT_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// What to do
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
#[allow(missing_docs)] // fields are documented as the help that they become
pub enum Command {
    /// Make this site's key and configuration, and print its member line for the founder
    Init(init::InitArgs),
    /// Found a mesh, or look at one's founding document
    #[command(subcommand)]
    Genesis(genesis::GenesisCommand),
    /// Check the configuration, or print an example of one
    Config(config::ConfigArgs),
    /// Run the site in the foreground, until SIGTERM or Ctrl-C
    #[command(after_help = run::EXAMPLES)]
    Run(SettingArgs),
    /// Hold the dump of a container, for the site that starts this
    #[command(name = helpers::HOLD, hide = true)]
    HoldDump { socket: PathBuf },
    /// Guard what a restored container still lacks, for the site that starts this
    #[command(name = helpers::GUARD, hide = true)]
    GuardPages {
        control: PathBuf,
        lost: PathBuf,
        restore_s: u64,
        patience_s: u64,
        #[arg(long)]
        criu: Option<PathBuf>,
    },
    /// Check this machine: engine, CRIU, kernel, clock, ports, permissions, disk
    Doctor(doctor::DoctorArgs),
    /// Stop this site's containers and undo its changes to the host, before Godwit is uninstalled
    #[command(after_help = host::TEARDOWN_EXAMPLES)]
    Teardown(SettingArgs),
    /// Switch IP forwarding on; godwit-forwarding.service runs this before Docker starts
    #[command(hide = true)]
    EnableForwarding,
    /// Show the site at a glance
    #[command(after_help = status::STATUS_EXAMPLES)]
    Status,
    /// Say what is wrong with the site, and what to do
    #[command(after_help = status::HEALTH_EXAMPLES)]
    Health,
    /// List the sites of the mesh with their capacity
    #[command(after_help = status::SITES_EXAMPLES)]
    Sites,
    /// Take an image from an archive: of `docker save`, or an OCI layout in a tar file
    Load(deploy::LoadArgs),
    /// Run a container on this site and bring it into the mesh
    Deploy(deploy::DeployArgs),
    /// List the containers of the mesh
    #[command(visible_alias = "list")]
    Ps(containers::PsArgs),
    /// Start containers of this site that have ended
    Start(containers::StartArgs),
    /// Stop containers of this site, until `start`; they stay registered until `rm`
    Stop(containers::StopArgs),
    /// Remove containers of this site from engine and mesh
    Rm(containers::RmArgs),
    /// Print what a container of this site writes
    Logs(containers::LogsArgs),
    /// List open offers and those that ended lately
    #[command(after_help = migrate::OFFERS_EXAMPLES)]
    Offers,
    /// Offer a container of this site to the others, who bid for it
    Migrate(migrate::MigrateArgs),
    /// Let all containers go and accept none, for maintenance
    Drain(migrate::DrainArgs),
    /// Show one handoff step by step, with durations
    Timeline(migrate::TimelineArgs),
    /// Print the ledger, readable
    Log(log::LogArgs),
    /// Print what happens at the site, as it happens, as JSON lines
    #[command(after_help = log::EVENTS_EXAMPLES)]
    Events,
    /// Verify a ledger: hash chain, certificates, signatures, replay of the state
    Audit(audit::AuditArgs),
    /// Make a proof of one record, for somebody who has no copy of the ledger
    Prove(proof::ProveArgs),
    /// Verify a proof of one record, with no copy of the ledger and no site
    Verify(proof::VerifyArgs),
    /// Write the ledger's records as JSON Lines, CSV or Parquet
    Export(export::ExportArgs),
    /// Keep a verified copy of the ledger, without a vote: an observer's program
    Follow(follow::FollowArgs),
    /// Move a damaged ledger aside, so that the site fetches it again from the others
    Rebuild(rebuild::RebuildArgs),
    /// The mesh's members: list, and change by the approval of the validators
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Take a container back from a site that took it over and is gone for good, by the approval of the validators
    #[command(subcommand)]
    Reclaim(reclaim::ReclaimCommand),
    /// A vehicle's or device's side
    #[command(subcommand)]
    Client(client::ClientCommand),
    /// Print a completion script for a shell
    Completions(host::CompletionsArgs),
    /// Write a man page for each command
    Man(host::ManArgs),
}
