//! Lists and dispatches the commands under "Manage containers".

use clap::Subcommand;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

use super::commands::start_stop::{self, Verb};
use super::commands::{
    apply, backup, check, cp, down, fleets, image, load, sleep, stats, stored_backups, update, volumes,
};

// The help lists the variants in this order.
#[derive(Debug, Subcommand)]
pub enum ManageCommand {
    /// Start stopped containers, fleets or projects
    #[command(after_help = start_stop::START_EXAMPLES)]
    Start(start_stop::NameArgs),
    /// Stop containers, fleets or projects; they stay registered
    #[command(after_help = start_stop::STOP_EXAMPLES)]
    Stop(start_stop::NameArgs),
    /// Stop containers, fleets or projects, and start them again
    #[command(after_help = start_stop::RESTART_EXAMPLES)]
    Restart(start_stop::NameArgs),
    /// Checkpoint containers to disk and free their memory, until a packet wakes them
    Sleep(sleep::SleepArgs),
    /// Wake sleeping containers
    Wake(sleep::WakeArgs),
    /// Change a container in place: image, environment, limits, constraints and more
    Update(Box<update::UpdateArgs>),
    /// Return a container to an earlier revision, or cancel its update
    Rollback(update::RollbackArgs),
    /// List a container's revisions
    History(update::history::HistoryArgs),
    /// List the fleets: replicas, and services at every site
    Fleets(fleets::FleetsArgs),
    /// Change a fleet's number of replicas
    Scale(fleets::ScaleArgs),
    /// Print a container's command, environment and options as JSON
    Inspect(check::InspectArgs),
    /// Show the CPU and memory use of containers
    Stats(stats::StatsArgs),
    /// Copy files into or out of a container or a volume
    Cp(cp::CpArgs),
    /// Run the services of a Compose file, and change those that differ from it
    Apply(apply::ApplyArgs),
    /// Remove the containers of a Compose file
    Down(down::DownArgs),
    /// Load an image from a `docker save` archive or an OCI layout in a tar file
    Load(load::LoadArgs),
    /// Remove an image from this site
    Rmi(load::RmiArgs),
    /// List, remove and prune the images of your sites
    #[command(subcommand)]
    Image(image::ImageCommand),
    /// List, export, import and delete named volumes
    #[command(subcommand)]
    Volume(volumes::VolumeCommand),
    /// Back containers up to a directory, SFTP or S3, and restore them
    #[command(subcommand)]
    Backup(stored_backups::BackupCommand),
    /// Save a running container with its memory and files in an encrypted file
    Checkpoint(backup::CheckpointArgs),
    /// Bring a container back from a file of `checkpoint`, with a new id and address
    Restore(backup::RestoreArgs),
}

/// Runs one of these commands.
pub async fn run(api: &ApiClient, command: ManageCommand, out: Out) -> Result<(), CliError> {
    match command {
        ManageCommand::Start(args) => start_stop::run(api, Verb::Start, &args, out).await,
        ManageCommand::Stop(args) => start_stop::run(api, Verb::Stop, &args, out).await,
        ManageCommand::Update(args) => update::update(api, *args, out).await,
        ManageCommand::Sleep(args) => sleep::act(api, &args.containers, ("sleep", "asleep"), out).await,
        ManageCommand::Wake(args) => sleep::act(api, &args.containers, ("wake", "awake"), out).await,
        ManageCommand::Restart(args) => start_stop::run(api, Verb::Restart, &args, out).await,
        ManageCommand::Rollback(args) => update::rollback(api, &args, out).await,
        ManageCommand::History(args) => update::history::history(api, &args, out).await,
        ManageCommand::Fleets(args) => fleets::fleets(api, &args, out).await,
        ManageCommand::Scale(args) => fleets::scale(api, &args, out).await,
        ManageCommand::Inspect(args) => check::inspect(api, &args, out).await,
        ManageCommand::Stats(args) => stats::stats(api, &args, out).await,
        ManageCommand::Cp(args) => cp::cp(api, &args, out).await,
        ManageCommand::Apply(args) => apply::apply(api, &args, out).await,
        ManageCommand::Down(args) => down::down(api, &args, out).await,
        ManageCommand::Load(args) => load::load(api, &args, out).await,
        ManageCommand::Rmi(args) => load::rmi(api, &args, out).await,
        ManageCommand::Image(command) => image::run(api, command, out).await,
        ManageCommand::Volume(command) => volumes::run(api, command, out).await,
        ManageCommand::Backup(command) => stored_backups::run(api, command, out).await,
        ManageCommand::Checkpoint(args) => backup::checkpoint(api, &args, out).await,
        ManageCommand::Restore(args) => backup::restore(api, &args, out).await,
    }
}
