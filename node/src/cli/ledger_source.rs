//! Reads a ledger's blocks from a directory on disk or from a running site's API.

pub(in crate::cli) mod actors;
pub(in crate::cli) mod recoveries;

use std::path::{Path, PathBuf};

use clap::Args;
use godwit_api::raw;
use godwit_api::routes::BLOCKS_MAX;
use godwit_api::view::StatusView;
use godwit_config::Config;
use godwit_config::storage::genesis;
use godwit_ledger::audit::Forkable;
use godwit_ledger::block::{Committed, Height};
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::store::{Archive, StoreError};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_protocol::decode;
use tokio::sync::mpsc;

/// Pages of at most 4 MB that are buffered, so that the next one downloads while one is processed.
const PAGES_MAX: usize = 2;

/// Any error in reading or writing blocks.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Where a ledger is.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub struct SourceArgs {
    /// A site's data directory, or a copy of it
    #[arg(value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Read the ledger of the running site
    #[arg(long)]
    pub live: bool,
}

/// A ledger's blocks.
pub enum LedgerSource {
    /// On disk.
    Disk(Archive),
    /// From a site, as they arrive.
    Live {
        /// The first block that it keeps.
        base: Height,
        /// Its answers.
        pages: mpsc::Receiver<Result<Vec<Vec<u8>>, ApiError>>,
    },
}

impl LedgerSource {
    /// Opens what the arguments name; from a live site, blocks are asked for from a height on.
    pub async fn open(
        args: &SourceArgs,
        from: u64,
        api: impl FnOnce() -> Result<ApiClient, CliError>,
    ) -> Result<Self, CliError> {
        match &args.dir {
            Some(dir) => archive(dir).map(Self::Disk),
            None => {
                let api = api()?;
                let status: StatusView = api.get(&["v1", "status"], &[]).await?;
                // An archive also serves the blocks that it has put into a backup store.
                let oldest = if from < status.base { page(&api, from, 1).await? } else { Vec::new() };
                let oldest = oldest.first().and_then(|block| decode::<Committed>(block).ok());
                let base = oldest.map_or(Height(status.base), |oldest| oldest.block.header.height);
                Ok(Self::Live { base, pages: pages(api, from.max(base.0)) })
            }
        }
    }

    /// The first block that it holds: 1 unless older ones were pruned, or it began with a state that was fetched.
    pub fn base(&self) -> Result<Height, CliError> {
        match self {
            Self::Disk(archive) => {
                archive.base().map_err(|error| CliError::Part { what: "read", source: error.into(), remedy: None })
            }
            Self::Live { base, .. } => Ok(*base),
        }
    }

    /// Fails unless the ledger starts at block 1: missing blocks cannot be verified.
    pub fn require_genesis_base(&self) -> Result<(), CliError> {
        let base = self.base()?;
        if base <= Height(1) {
            return Ok(());
        }
        Err(CliError::Input {
            what: "the copy".to_owned(),
            reason: format!("it begins at block {base}: older blocks were pruned, or it started from a snapshot"),
            remedy: "use `--live` at an archive, which also reads its backup store, or a copy made by `godwit follow`"
                .to_owned(),
        })
    }

    /// Passes the encoded blocks from a height on to `consume`, in order. Blocks the thread.
    pub fn blocks<T>(
        self,
        from: u64,
        consume: impl FnOnce(&mut dyn Iterator<Item = Result<Vec<u8>, BoxError>>) -> T,
    ) -> T {
        match self {
            Self::Disk(archive) => consume(&mut archive.raw(Height(from)).map(|block| block.map_err(Into::into))),
            Self::Live { mut pages, .. } => {
                let pages = std::iter::from_fn(move || pages.blocking_recv());
                consume(&mut pages.flat_map(|page| match page {
                    Ok(blocks) => blocks.into_iter().map(Ok).collect(),
                    Err(error) => vec![Err(error.into())],
                }))
            }
        }
    }
}

/// Opens the ledger in a data directory or a copy of it, or a ledger directory itself. Its content is untrusted.
///
/// # Errors
/// If there is no ledger, or it has lost blocks.
pub fn archive(dir: &Path) -> Result<Archive, CliError> {
    let ledger = Some(dir.join(godwit_config::storage::layout::LEDGER))
        .filter(|ledger| ledger.is_dir())
        .unwrap_or_else(|| dir.to_owned());
    // A running site may replace its log by a table between the reads of one attempt.
    Archive::open(&ledger).or_else(|_| Archive::open(&ledger)).map_err(|error| {
        let remedy = match error {
            StoreError::Incomplete { .. } => {
                "copy the ledger again while its site is stopped, or use `--live` or `godwit follow`"
            }
            _ => "name a site's data directory, or a copy of its `ledger` directory",
        };
        CliError::Part { what: "open the ledger", source: error.into(), remedy: Some(remedy.to_owned()) }
    })
}

/// The warning that a valid ledger need not be the mesh's only one; none if no validator alone could have forked it.
pub fn fork_warning(forkable: &[Forkable]) -> Option<String> {
    let blocks = |Forkable { from, to, validators }: &Forkable| {
        let blocks = if from == to { format!("block {from}") } else { format!("blocks {from} to {to}") };
        let quorum = if *validators == 1 { "a sole validator" } else { "two of three decide" };
        format!("{blocks} ({quorum})")
    };
    let blocks: Vec<_> = forkable.iter().map(blocks).collect();
    (!blocks.is_empty()).then(|| {
        format!(
            "one validator could have forked the ledger at {}; compare the last block's hash with that of other sites",
            blocks.join(", ")
        )
    })
}

/// Asks a site for all its blocks from a height on.
fn pages(api: ApiClient, from: u64) -> mpsc::Receiver<Result<Vec<Vec<u8>>, ApiError>> {
    let (pages, read) = mpsc::channel(PAGES_MAX);
    tokio::spawn(async move {
        let mut next = from.max(1);
        loop {
            let page = page(&api, next, BLOCKS_MAX).await;
            let onward = page.as_ref().map_or(next, |blocks| after(next, blocks));
            // The end of the chain is no page; a failure is the last one.
            if page.as_ref().is_ok_and(Vec::is_empty) || pages.send(page).await.is_err() || onward == next {
                return;
            }
            next = onward;
        }
    });
    read
}

/// The height after a page that was asked for from `next` on. It begins later if the site has dropped old blocks meanwhile.
fn after(next: u64, page: &[Vec<u8>]) -> u64 {
    let last = page.last().and_then(|block| decode::<Committed>(block).ok());
    let claimed = last.map_or(0, |last| last.block.header.height.0.saturating_add(1));
    // A malformed block, or one with a false height, is left for the consumer to reject.
    claimed.max(next.saturating_add(page.len() as u64))
}

async fn page(api: &ApiClient, from: u64, most: u16) -> Result<Vec<Vec<u8>>, ApiError> {
    let query = [("from", from.to_string()), ("most", most.to_string())];
    let body = api.bytes(&["v1", "blocks", "raw"], &query).await?;
    raw::split(&body).ok_or_else(|| ApiError::Stream { what: "blocks", reason: "the response is truncated".to_owned() })
}

/// The genesis that is trusted: the one that is named, or the configured one.
pub fn trusted_genesis(file: Option<&Path>, config: Option<&Path>) -> Result<VersionedGenesis, CliError> {
    match file {
        Some(file) => Ok(genesis::load(file)?),
        None => {
            let configured =
                || Ok::<_, CliError>(genesis::load(&Config::load(config, std::env::vars(), &[])?.genesis)?);
            configured().map_err(|error| CliError::Input {
                what: "find the trusted genesis".to_owned(),
                reason: godwit_options::error::chain(&error),
                remedy: "pass `--genesis FILE`; a site has it as /etc/godwit/genesis.toml".to_owned(),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use godwit_api::fake;
    use godwit_api::routes::Api;
    use godwit_api::serve::Listeners;
    use godwit_ledger::block::Block;
    use godwit_ledger::light::bundle::Bundle;
    use godwit_project::terminal::endpoint::Endpoint;
    use godwit_protocol::bounded::List;
    use godwit_protocol::encode;
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn a_running_site_gives_each_of_its_blocks_once() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("api.sock");
        let listeners = Listeners::bind(&socket, None).await.unwrap();
        let api = Api { site: fake::site(), metrics: Arc::default(), stopping: CancellationToken::new() };
        tokio::spawn(listeners.serve(api));
        let client = || ApiClient::new(Some(Endpoint::Socket(socket)), None, None);
        let source = LedgerSource::open(&SourceArgs { dir: None, live: true }, 1, client).await.unwrap();
        source.require_genesis_base().unwrap();
        let count = tokio::task::spawn_blocking(|| source.blocks(1, |blocks| blocks.filter(Result::is_ok).count()));
        assert_eq!(count.await.unwrap() as u64, fake::status().height);
    }

    #[test]
    fn a_site_that_lacks_the_first_blocks_is_not_audited() {
        let live = |base| LedgerSource::Live { base: Height(base), pages: mpsc::channel(1).1 };
        assert!(live(1).require_genesis_base().is_ok());
        let refused = live(4097).require_genesis_base().unwrap_err().to_string();
        assert!(refused.contains("it begins at block 4097"), "{refused}");
    }

    #[test]
    fn no_block_is_asked_for_again_when_a_page_begins_later_than_it_should() {
        let attested = Bundle::from_bytes(include_bytes!("../../../tests/golden/valid.proof")).unwrap().attested;
        let height = attested.header.height.0;
        let block = Block { header: attested.header, records: List::first([attested.record]) };
        let page = [encode(&Committed { block, certificate: attested.certificate }).unwrap()];
        assert_eq!([after(height, &page), after(1, &page)], [height + 1; 2]);
        assert_eq!((after(7, &[vec![0]]), after(7, &[])), (8, 7));
    }
}
