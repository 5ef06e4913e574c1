//! `godwit image`: lists, removes and prunes the images of the operator's sites.

use clap::{Args, Subcommand};
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{ImageOrigin, PruneImages, RemoveImage, SiteImages, StoredImage, StoredImageList};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{bytes, or_dash, short, span, table};
use godwit_protocol::{Bytes, Millis, Time};

use crate::cli::several::Failures;

/// The most needs in a row of the table.
const NEEDS_SHOWN: usize = 2;

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// List the images of a site, and what needs each
    #[command(visible_alias = "ls", after_help = "Examples:\n  godwit image list\n  godwit image list --all-sites")]
    List(AtSites),
    /// Remove images that nothing needs
    #[command(after_help = "Examples:\n  godwit image rm app:1\n  godwit image rm --site porto 3f9a61c2")]
    Rm {
        /// The image's name or id prefix; an image with further names loses only this one
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
        #[command(flatten)]
        at: AtSites,
        /// Show what would be removed
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove all images that Godwit brought and that nothing needs
    #[command(after_help = "Examples:\n  godwit image prune --all-sites --dry-run\n  godwit image prune --site porto")]
    Prune {
        #[command(flatten)]
        at: AtSites,
        /// Also remove the images of `godwit load`, which may exist nowhere else
        #[arg(long)]
        uploads: bool,
        /// Show what would be removed
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Args, Debug)]
pub struct AtSites {
    /// The site's name or id prefix [default: this site]
    #[arg(long)]
    site: Option<String>,
    /// All sites of this site's operator
    #[arg(long, conflicts_with = "site")]
    all_sites: bool,
}

/// `godwit image`.
pub async fn run(api: &ApiClient, command: ImageCommand, out: Out) -> Result<(), CliError> {
    match command {
        ImageCommand::List(AtSites { site, all_sites }) => {
            let mut query = vec![("all_sites", all_sites.to_string())];
            query.extend(site.map(|site| ("site", site)));
            let list: StoredImageList = api.get(&["v1", "images", "stored"], &query).await?;
            out.show(&list, |list| listing(list, api.answered_at()))?;
            list.sites.iter().filter_map(summary).for_each(|line| out.remark(&line));
            notes(&list).for_each(|line| out.remark(&line));
            if list.failed.is_empty() {
                return Ok(());
            }
            Err(CliError::Verdict(format!(
                "the list is incomplete: {}",
                failures(&list).collect::<Vec<_>>().join("; ")
            )))
        }
        ImageCommand::Rm { images, at: AtSites { site, all_sites }, dry_run } => {
            let requests = images
                .into_iter()
                .map(|image| (image.clone(), RemoveImage { image, site: site.clone(), all_sites, dry_run }));
            remove(api, "remove", requests.collect(), dry_run, out).await
        }
        ImageCommand::Prune { at: AtSites { site, all_sites }, uploads, dry_run } => {
            let request = ("prune".to_owned(), PruneImages { site, all_sites, dry_run, uploads });
            remove(api, "prune", vec![request], dry_run, out).await
        }
    }
}

/// Sends the requests, each with its name for an error, and prints what they have removed.
async fn remove(
    api: &ApiClient,
    route: &str,
    requests: Vec<(String, impl serde::Serialize)>,
    dry_run: bool,
    out: Out,
) -> Result<(), CliError> {
    let (bar, mut all, mut refusals) = (out.progress("remove images"), StoredImageList::default(), Failures::default());
    let sent = async {
        for (name, request) in requests {
            let answer = api.post::<_, StoredImageList>(&["v1", "images", route], &request).await;
            if let Some(list) = refusals.check(&name, answer)? {
                all.sites.extend(list.sites);
                all.failed.extend(list.failed);
            }
        }
        refusals.finish()
    }
    .await;
    bar.finish_and_clear();
    if !all.sites.is_empty() {
        out.show(&all, |all| removals(all, if dry_run { "would remove" } else { "removed" }))?;
    }
    notes(&all).for_each(|line| out.remark(&line));
    let failed = (!all.failed.is_empty()).then(|| {
        let problem = ApiProblem::new(Kind::Conflict, failures(&all).collect::<Vec<_>>().join("; "));
        ApiError::Refused(problem.remedy("repeat the command with `--site` for a site's remedy"))
    });
    sent?;
    failed.map_or(Ok(()), |error| Err(error.into()))
}

fn images(list: &StoredImageList) -> impl Iterator<Item = (&String, &StoredImage)> {
    list.sites.iter().flat_map(|site| site.images.iter().map(|image| (&site.site_name, image)))
}

fn notes(list: &StoredImageList) -> impl Iterator<Item = String> {
    list.sites.iter().filter_map(|site| Some(format!("{}: {}", site.site_name, site.note.as_ref()?)))
}

fn failures(list: &StoredImageList) -> impl Iterator<Item = String> {
    list.failed.iter().map(|site| format!("{}: {}", site.site_name, site.error))
}

/// An image's names, or else in parentheses the reference by which its container named it.
fn name(image: &StoredImage) -> String {
    if image.names.is_empty() {
        or_dash(image.reference.as_ref().map(|reference| format!("({})", reference.escape_debug())))
    } else {
        image.names.join(", ")
    }
}

fn listing(list: &StoredImageList, now: Time) -> String {
    let row = |(site, image): (&String, &StoredImage)| {
        let origin = match image.origin {
            ImageOrigin::Pulled => "pulled",
            ImageOrigin::Received => "received",
            ImageOrigin::Uploaded => "uploaded",
            ImageOrigin::Host => "host",
        };
        let mut needs: Vec<_> = image.needed_by.iter().take(NEEDS_SHOWN).map(ToString::to_string).collect();
        needs.extend((image.needed_by.len() > NEEDS_SHOWN).then(|| "and more".to_owned()));
        let unused = image.last_used_ms.filter(|_| needs.is_empty()).map(|ms| span(Millis(now.0.saturating_sub(ms))));
        let needs = or_dash((!needs.is_empty()).then(|| needs.join(", ")));
        let size = bytes(Bytes(image.size_bytes));
        vec![site.clone(), short(&image.image), name(image), size, origin.to_owned(), or_dash(unused), needs]
    };
    table(
        &["SITE", "IMAGE", "NAME", "SIZE", "ORIGIN", "UNUSED", "NEEDED BY"],
        &images(list).map(row).collect::<Vec<_>>(),
    )
}

fn summary(site: &SiteImages) -> Option<String> {
    let [used, free] = [site.used_bytes, site.free_bytes?].map(|size| bytes(Bytes(size)));
    let limit = site.limit_bytes.map(|limit| format!(" of at most {}", bytes(Bytes(limit)))).unwrap_or_default();
    Some(format!("{}: pulled, received and cached images take {used}{limit}; {free} are free", site.site_name))
}

fn removals(list: &StoredImageList, verb: &str) -> String {
    let line = |(site, image): (&String, &StoredImage)| match image.size_bytes {
        0 => format!("{site}: {verb} {}\n", name(image)),
        size => format!("{site}: {verb} {} {}, {}\n", short(&image.image), name(image), bytes(Bytes(size))),
    };
    let lines: String = images(list).map(line).collect();
    if lines.is_empty() { "no image to remove\n".to_owned() } else { lines }
}
