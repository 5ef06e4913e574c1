//! The global flags and the list of commands. Each command's arguments are in its module under `commands`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use godwit_containers::migration::helpers;
use godwit_project::terminal::endpoint::Endpoint;

use super::commands::{
    abandon, audit, check, client, config, containers, custody, deploy, doctor, drain, exec, export, follow, genesis,
    host, log, login, member, mesh, migrate, oidc, operator, placement, profile, proof, rebuild, reclaim, run, setup,
    status, tenants, users,
};
use super::help::{CommandGroup, GLOBAL, Grouped};
use super::settings::SettingArgs;
use super::{founding, manage};

/// The headings of `godwit --help` and of the command reference. A test checks that each visible command has one.
pub fn groups() -> Vec<CommandGroup> {
    let manage = manage::ManageCommand::augment_subcommands(clap::Command::default());
    let manage = manage.get_subcommands().map(clap::Command::get_name).collect::<Vec<_>>().join(" ");
    let groups = [
        ("First steps", "up invite join sites deploy ps logs exec migrate rm"),
        ("Manage containers", manage.as_str()),
        ("Move and place containers", "check rebalance offers timeline explain availability profile client"),
        ("Operate a site", "status health df aside doctor events drain reboot leave teardown"),
        ("Manage the mesh", "member operator hosting mesh upgrade clusters"),
        ("Recover from a failure", "recover reclaim abandon rebuild disk-moved"),
        ("Control access", "login logout whoami user token tenant oidc"),
        ("Audit the ledger", "log audit custody prove verify export follow"),
        ("Set up by hand", "init genesis config run completions man"),
    ];
    groups.map(|(heading, names)| (heading, names.to_owned())).into()
}

const EXAMPLES: &str = "\
Create a mesh:
  first machine:   godwit up; godwit invite          prints the command for the next machine
  next machine:    godwit join TOKEN
Run a container and migrate it:
  godwit deploy --memory 128m --cpus 0.5 redis:7
  godwit ps
  godwit migrate redis

`godwit COMMAND --help` shows examples of each command.";

/// Godwit live-migrates containers between edge sites, without a central cloud.
#[derive(Debug, Parser)]
#[command(name = "godwit", version, after_help = EXAMPLES, disable_help_subcommand = true, max_term_width = 100)]
#[command(grouped = &groups())]
pub struct Cli {
    /// The site's API: a socket path or a URL [default: the site of `godwit login`, or else the configured socket]
    #[arg(long, global = true, help_heading = GLOBAL, env = "GODWIT_API", value_name = "SOCKET|URL")]
    pub api: Option<Endpoint>,
    /// File with the bearer token for a URL; GODWIT_API_TOKEN can hold the token instead
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Print JSON instead of tables
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub json: bool,
    /// The configuration file [default: /etc/godwit/godwit.toml]
    #[arg(long, short = 'c', global = true, help_heading = GLOBAL, env = "GODWIT_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The command to run
    #[command(subcommand)]
    pub command: Command,
}

/// The commands. Each visible one is also named in `groups`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Turn this machine into a mesh of one, or start the site that it has
    Up(setup::up::UpArgs),
    /// Print the command by which another machine joins this mesh
    Invite(setup::invite::InviteArgs),
    /// Join a mesh with an invitation, and start this site
    Join(setup::join::JoinArgs),
    /// Move this site's containers away, remove it from the mesh, and stop it
    Leave(setup::leave::LeaveArgs),
    /// Log in to a site, so that later commands go there
    Login(login::LoginArgs),
    /// Revoke and forget the token of `godwit login`
    #[command(after_help = login::LOGOUT_EXAMPLES)]
    Logout,
    /// Show the site that commands go to, and the user's role there
    #[command(after_help = login::WHOAMI_EXAMPLES)]
    Whoami,
    /// Create this site's key and configuration, and print its member line
    Init(founding::InitArgs),
    /// Create or inspect the genesis file that founds a mesh
    #[command(subcommand)]
    Genesis(genesis::GenesisCommand),
    /// Validate the configuration, or print an example
    Config(config::ConfigArgs),
    /// Run the site in the foreground, until SIGTERM or Ctrl-C
    #[command(after_help = run::EXAMPLES)]
    Run(SettingArgs),
    /// Hold a container's CRIU dump open; started by the site
    #[command(name = helpers::HOLD, hide = true)]
    HoldDump { socket: PathBuf },
    /// Allocate tmpfs pages in an arriving container's memory cgroup; started by the site
    #[command(name = helpers::ALLOCATE, hide = true)]
    AllocatePages,
    /// Plan, apply or remove a project for a caller of the API; started by the site
    #[command(name = godwit_api::project_runs::SUBCOMMAND, hide = true)]
    RunProject,
    /// Read a frozen container's closed and unaccepted connections; started by the site
    #[command(name = helpers::TAKE_CONNECTIONS, hide = true)]
    TakeConnections { pid: u32, dir: PathBuf },
    /// Guard the missing pages of a restored container during post-copy; started by the site
    #[command(name = helpers::GUARD, hide = true)]
    GuardPages {
        control: PathBuf,
        lost: PathBuf,
        restore_s: u64,
        timeout_s: u64,
        #[arg(long)]
        criu: Option<PathBuf>,
    },
    /// Relay the site's published ports from IPv6; started by the site
    #[command(name = helpers::RELAY, hide = true)]
    RelayPorts,
    /// Check this machine: engine, CRIU, kernel, clock, ports, permissions, disk
    Doctor(doctor::DoctorArgs),
    /// Stop this site's containers and undo its changes to the host, before uninstalling
    #[command(after_help = host::TEARDOWN_EXAMPLES)]
    Teardown(SettingArgs),
    /// Enable IP forwarding; godwit-forwarding.service runs this before Docker starts
    #[command(hide = true)]
    EnableForwarding,
    /// Show this site's role, ledger height, peers and containers
    #[command(after_help = status::STATUS_EXAMPLES)]
    Status,
    /// List this site's problems and their remedies
    #[command(after_help = status::HEALTH_EXAMPLES)]
    Health,
    /// Show what takes a site's disk
    #[command(after_help = super::commands::disk::DF_EXAMPLES)]
    Df(super::commands::disk::OfSite),
    /// List, fetch and remove the files that a site has set aside
    #[command(subcommand)]
    Aside(super::commands::disk::AsideCommand),
    /// List the sites of the mesh with their capacity
    Sites(status::SitesArgs),
    /// List the Kubernetes clusters of the mesh with their summed capacity
    #[command(after_help = super::commands::clusters::EXAMPLES)]
    Clusters,
    /// Run a container on this or another site, and register it in the mesh
    Deploy(Box<deploy::DeployArgs>),
    /// Say whether a container can move now, and predict its downtime
    Check(check::CheckArgs),
    /// List the containers of the mesh
    #[command(visible_alias = "list")]
    Ps(containers::PsArgs),
    #[command(flatten)]
    Manage(manage::ManageCommand),
    /// Remove containers from their engines and the mesh
    Rm(containers::RmArgs),
    /// Print the log of a container
    Logs(super::commands::logs::LogsArgs),
    /// Run a command in a container
    Exec(exec::ExecArgs),
    /// List open and recently ended offers
    #[command(after_help = migrate::OFFERS_EXAMPLES)]
    Offers,
    /// Migrate a container to the site that wins the bidding for it
    Migrate(migrate::MigrateArgs),
    /// Even out the sites once by live moves, for example after one has joined
    Rebalance(migrate::rebalance::RebalanceArgs),
    /// Migrate all of a site's containers away and accept no new ones, for maintenance
    Drain(drain::DrainArgs),
    /// Drain and reboot a site, or all sites one at a time
    Reboot(super::commands::reboot::RebootArgs),
    /// Show the steps of one handoff or takeover with their durations
    Timeline(migrate::TimelineArgs),
    /// Explain why a site won an offer, and the others did not
    Explain(placement::ExplainArgs),
    /// List each site's forecast availability and its failures
    #[command(after_help = placement::AVAILABILITY_EXAMPLES)]
    Availability,
    /// Manage profiles: named quotas, priorities and deadlines, and services
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Print the ledger's blocks and records
    Log(log::LogArgs),
    /// Stream the site's events as JSON lines
    #[command(after_help = log::EVENTS_EXAMPLES)]
    Events,
    /// Verify a ledger's hash chain, certificates and signatures, and replay its state
    Audit(audit::AuditArgs),
    /// List every site that was ever given a container's memory or files
    Custody(custody::CustodyArgs),
    /// Write a proof of one record that can be verified without the ledger
    Prove(proof::ProveArgs),
    /// Verify a proof of one record offline
    Verify(proof::VerifyArgs),
    /// Export the ledger's records as JSON Lines, CSV or Parquet
    Export(export::ExportArgs),
    /// Keep a verified copy of the ledger as a non-voting observer
    Follow(follow::FollowArgs),
    /// Move a damaged ledger aside, so that the site fetches it again from its peers
    Rebuild(rebuild::RebuildArgs),
    /// List the members, or change the membership with the validators' approval
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Replace an operator key, and give or revoke mandates
    #[command(subcommand)]
    Operator(operator::OperatorCommand),
    /// Raise the mesh's rules to this release's version, with the validators' approval
    Upgrade(mesh::UpgradeArgs),
    /// Show or change the mesh's parameters, with the validators' approval
    #[command(subcommand)]
    Mesh(mesh::MeshCommand),
    /// Take a container back from a permanently lost target, with the validators' approval
    #[command(subcommand)]
    Reclaim(reclaim::ReclaimCommand),
    /// Give up a lost site's containers or start them anew, with the validators' approval
    Abandon(abandon::AbandonArgs),
    /// Enrol vehicles and devices, or act as one that reports signal strength
    #[command(subcommand)]
    Client(client::ClientCommand),
    /// Manage this site's users
    #[command(subcommand)]
    User(users::UserCommand),
    /// Manage API tokens
    #[command(subcommand)]
    Token(users::TokenCommand),
    /// Manage this site's tenants and their quotas
    #[command(subcommand)]
    Tenant(tenants::TenantCommand),
    /// Agree with other operators on running each other's containers
    #[command(subcommand)]
    Hosting(super::commands::hosting::HostingCommand),
    /// Let the users of an OpenID Connect provider sign in at all your sites
    #[command(subcommand)]
    Oidc(oidc::OidcCommand),
    /// Print a shell completion script
    Completions(host::CompletionsArgs),
    /// Write a man page for each command
    Man(host::ManArgs),
    /// Let this site run on this machine, after its disk has moved here from another
    #[command(after_help = super::commands::disk_moved::EXAMPLES)]
    DiskMoved(SettingArgs),
    /// Continue the ledger at the surviving sites, when its quorum is lost for good
    Recover(super::commands::recover::RecoverArgs),
}
