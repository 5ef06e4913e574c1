//! `godwit load` and `rmi`: bring an image to a site, and remove one.

use std::path::PathBuf;

use clap::Args;
use godwit_project::client::{ApiClient, images};
use godwit_project::deployment::text::plain;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

/// Arguments of `godwit load`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit load redis.tar
  skopeo copy docker://redis:7 docker-archive:redis.tar:redis:7 && godwit load redis.tar")]
pub struct LoadArgs {
    /// The archive's path; it is uploaded unless the API is a UNIX socket
    pub archive: PathBuf,
    /// The image's name [default: the name in the archive]
    #[arg(long)]
    pub name: Option<String>,
}

/// Arguments of `godwit rmi`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit rmi app:1")]
pub struct RmiArgs {
    /// The image's name
    pub name: String,
}

/// `godwit rmi`.
pub async fn rmi(api: &ApiClient, args: &RmiArgs, out: Out) -> Result<(), CliError> {
    api.act(reqwest::Method::DELETE, &["v1", "images", "upload"], &[("name", args.name.clone())]).await?;
    out.done(&format!("removed {}", args.name))
}

/// `godwit load`.
pub async fn load(api: &ApiClient, args: &LoadArgs, out: Out) -> Result<(), CliError> {
    let archive = args.archive.canonicalize().map_err(CliError::file("find", &args.archive))?;
    let name = args.name.as_deref().map(|name| plain(name, "--name")).transpose()?;
    let image = images::load(api, archive, name, out).await?;
    out.show(&image, |image| format!("{}  {}\n", image.image, image.names.join(" ")))
}
