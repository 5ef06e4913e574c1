//! `godwit apply`: makes the mesh's containers match a Compose file.

use clap::Args;
use godwit_api::view::ProjectAction as Action;
use godwit_project::client::ApiClient;
use godwit_project::compose::{self, ProjectArgs};
use godwit_project::project::{self, ApplyFlags, Report, summary};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_protocol::Millis;

use crate::cli::changes::changes_table;

/// Arguments of `godwit apply`.
#[derive(Args, Debug, Default)]
#[command(after_help = "Examples:\n  godwit apply\n  godwit apply -f compose.yaml --dry-run\n\n\
    A service whose settings or image have changed is revised in place, and keeps its address, volumes and log.\n\
    If the new revision fails, it is rolled back, and the services after it are left as they are.\n\
    A new image that has started on a written volume stays, because it may have migrated the data.\n\
    Exit code 1 also if a service that it creates or starts fails in its first second.")]
pub struct ApplyArgs {
    /// The project
    #[command(flatten)]
    pub project: ProjectArgs,
    /// Also run the services of this Compose profile, or with * of all; repeatable
    #[arg(long = "profile", value_name = "NAME", env = "COMPOSE_PROFILES", value_delimiter = ',')]
    pub profiles: Vec<String>,
    /// Remove the project's containers that are no longer in the file
    #[arg(long)]
    pub remove_orphans: bool,
    /// Give every service a new container, changed or not; they keep their volumes
    #[arg(long)]
    pub force_recreate: bool,
    /// Start services even without their data: that of a changed bind, or at a site that does not answer
    #[arg(long)]
    pub leave_volumes: bool,
    /// Take the project over from Docker Compose: stop its containers after all checks, and start them again after a failure
    #[arg(long)]
    pub from_docker: bool,
    /// Go on without the files that Docker's containers have written outside their mounts
    #[arg(long)]
    pub leave_files: bool,
    /// Change the services at the sites that answer, and list the others and those that need them
    #[arg(long)]
    pub skip_unreachable: bool,
    #[command(flatten)]
    wait: crate::cli::fleet_changes::WaitArgs,
    /// Only warn of the keys that the mesh does not honour, instead of refusing the file
    #[arg(long)]
    pub accept_losses: bool,
    /// No effect: services always run in the background
    #[arg(long, short)]
    pub detach: bool,
    /// Check everything and print what would be done; absent images are pulled or built
    #[arg(long)]
    pub dry_run: bool,
    /// With --dry-run: neither pull nor build, and so leave the images unchecked
    #[arg(long, requires = "dry_run")]
    pub skip_images: bool,
    /// Only print the project with its files merged and its variables substituted; needs no site
    #[arg(long)]
    pub print: bool,
    /// Build the images again, also those that the site has
    #[arg(long)]
    pub build: bool,
    /// Build no image
    #[arg(long, conflicts_with = "build")]
    pub no_build: bool,
    /// How long to wait for a service that another depends on; above 5m, also for an unhealthy revision
    #[arg(long, default_value = "5m", value_name = "TIME", value_parser = input::duration)]
    pub timeout: Millis,
}

impl ApplyArgs {
    fn flags(&self) -> ApplyFlags {
        let Self {
            remove_orphans,
            force_recreate,
            leave_volumes,
            skip_unreachable,
            dry_run,
            skip_images,
            build,
            no_build,
            timeout,
            ..
        } = *self;
        let tenant = self.project.tenant.clone();
        ApplyFlags {
            no_wait: self.wait.no_wait,
            tenant,
            accept_losses: self.accept_losses,
            from_docker: self.from_docker,
            leave_files: self.leave_files,
            remove_orphans,
            force_recreate,
            leave_volumes,
            skip_unreachable,
            dry_run,
            skip_images,
            build,
            no_build,
            timeout,
        }
    }
}

/// `godwit apply`.
pub async fn apply(api: &ApiClient, args: &ApplyArgs, out: Out) -> Result<(), CliError> {
    let Report { changes, failure } =
        project::apply(api, &project::load(api, &args.project, &args.profiles).await?, &args.flags(), out).await?;
    if args.dry_run {
        let revised = changes.iter().filter(|change| change.action == Action::Revised && !out.is_terminal());
        revised.for_each(|change| out.remark(&format!("{}: {}", change.container, summary(change))));
        out.remark("dry run: no container or volume has changed");
    }
    let shown = out.show(&changes, |changes| changes_table(changes, out));
    failure.map_or(shown, Err)
}

/// `godwit apply --print`.
pub fn print(args: &ApplyArgs, out: Out) -> Result<(), CliError> {
    let (tree, notes) = args.project.resolved(&args.profiles)?;
    notes.iter().for_each(|note| eprintln!("note: {note}"));
    out.show(&tree, |tree| compose::to_yaml(tree) + "\n")
}
