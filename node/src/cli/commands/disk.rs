//! `godwit df` and `godwit aside`: what takes a site's disk, and the data that the site has set aside.

use clap::{Args, Subcommand};
use godwit_api::view::{DiskSpace, DiskView, RemovedSetAside, SetAsideItem, SetAsideList};
use godwit_project::client::ApiClient;
use godwit_project::files::remote::RemoteFiles;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{bytes, moment, or_dash, span, table};
use godwit_protocol::{Bytes, Millis, Time};
use reqwest::Method;

use crate::cli::archive_file::ArchiveFile;
use crate::cli::several::Failures;

/// The end of `godwit df --help`.
pub const DF_EXAMPLES: &str = "Examples:\n  godwit df\n  godwit df --site porto --json";

/// The site that is asked.
#[derive(Args, Debug)]
pub struct OfSite {
    /// The site's name or id prefix [default: this site]
    #[arg(long)]
    site: Option<String>,
}

impl OfSite {
    fn query(&self) -> Vec<(&'static str, String)> {
        self.site.iter().map(|site| ("site", site.clone())).collect()
    }
}

/// The subcommands of `godwit aside`.
#[derive(Debug, Subcommand)]
pub enum AsideCommand {
    /// List a site's set-aside data
    #[command(visible_alias = "ls", after_help = "Examples:\n  godwit aside list --site porto")]
    List(OfSite),
    /// Write the files of an item to a tar archive
    #[command(after_help = "Examples:\n  godwit aside fetch evicted-db.3f9a61c2e07b.1798761600 -o db.tar.gz")]
    Fetch {
        /// The item's id
        item: String,
        /// A directory in the item, such as 1-volume-data
        #[arg(default_value = "/")]
        path: String,
        #[command(flatten)]
        file: ArchiveFile,
        #[command(flatten)]
        at: OfSite,
    },
    /// Delete items, which may be the only copy of their files
    #[command(after_help = "Examples:\n  godwit aside rm --site porto replaced-1798761600000")]
    Rm {
        /// The item's id
        #[arg(required = true, value_name = "ITEM")]
        items: Vec<String>,
        #[command(flatten)]
        at: OfSite,
    },
    /// List the last items that a site has collected, or a user has removed
    #[command(after_help = "Examples:\n  godwit aside log --site porto")]
    Log(OfSite),
}

/// `godwit df`.
pub async fn df(api: &ApiClient, at: &OfSite, out: Out) -> Result<(), CliError> {
    let view: DiskView = api.get(&["v1", "disk"], &at.query()).await?;
    out.show(&view, usage)?;
    view.note.iter().for_each(|note| out.remark(&format!("note: {note}")));
    Ok(())
}

fn usage(view: &DiskView) -> String {
    let mut parts: Vec<_> = view.parts.iter().filter(|(_, used)| **used > 0).collect();
    parts.sort_by_key(|(_, used)| std::cmp::Reverse(**used));
    let mut rows: Vec<_> = parts.into_iter().map(|(part, used)| vec![part.replace('_', " "), size(*used)]).collect();
    rows.push(vec!["total".to_owned(), size(view.used_bytes)]);
    let line = |disk: &str, space: DiskSpace| {
        format!("{}: {} of {} are free for {disk}\n", view.site_name, size(space.free_bytes), size(space.size_bytes))
    };
    let engine = view.engine.filter(|engine| view.data.is_none_or(|data| data.size_bytes != engine.size_bytes));
    let disks = [("its data", view.data), ("its engine", engine)];
    let lines: String = disks.into_iter().filter_map(|(disk, space)| Some(line(disk, space?))).collect();
    table(&["PART", "SIZE"], &rows) + &lines
}

/// `godwit aside`.
pub async fn aside(api: &ApiClient, command: AsideCommand, out: Out) -> Result<(), CliError> {
    match command {
        AsideCommand::List(at) => {
            let list: SetAsideList = api.get(&["v1", "set-aside"], &at.query()).await?;
            out.show(&list, |list| listing(&list.items))
        }
        AsideCommand::Log(at) => {
            let list: SetAsideList = api.get(&["v1", "set-aside"], &at.query()).await?;
            out.show(&list.removed, |removed| record(removed))
        }
        AsideCommand::Fetch { item, path, file, at } => {
            let (archive, files) = (file.create()?, RemoteFiles::of_set_aside(&item, at.query()));
            let Some(written) = archive.fill(api, &files, path, &format!("fetch {item}"), out).await? else {
                return Ok(());
            };
            out.done(&format!("fetched {item} to {}", written.display()))
        }
        AsideCommand::Rm { items, at } => {
            let mut failures = Failures::default();
            for item in &items {
                let answer = api.act(Method::DELETE, &["v1", "set-aside", item], &at.query()).await;
                if failures.check(item, answer)?.is_some() {
                    out.done(&format!("removed {item}"))?;
                }
            }
            failures.finish()
        }
    }
}

fn listing(items: &[SetAsideItem]) -> String {
    let row = |item: &SetAsideItem| {
        vec![
            item.id.escape_debug().to_string(),
            or_dash(item.tenant.clone()),
            size(item.size_bytes),
            moment(Time(item.set_aside_ms)),
            item.collected_in_ms.map_or_else(|| "never".to_owned(), |ms| format!("in {}", span(Millis(ms)))),
            item.contents.join(", ").escape_debug().to_string(),
        ]
    };
    table(&["ITEM", "TENANT", "SIZE", "SET ASIDE", "COLLECTED", "CONTENTS"], &items.iter().map(row).collect::<Vec<_>>())
}

fn record(removed: &[RemovedSetAside]) -> String {
    let row = |one: &RemovedSetAside| {
        let by = one.user.as_deref().unwrap_or("the site, after its time").escape_debug().to_string();
        let [set_aside, gone] = [one.set_aside_ms, one.removed_ms].map(|ms| moment(Time(ms)));
        vec![one.id.escape_debug().to_string(), size(one.size_bytes), set_aside, gone, by]
    };
    table(&["ITEM", "SIZE", "SET ASIDE", "REMOVED", "BY"], &removed.iter().map(row).collect::<Vec<_>>())
}

fn size(count: u64) -> String {
    bytes(Bytes(count))
}
