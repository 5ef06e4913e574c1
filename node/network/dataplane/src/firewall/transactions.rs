//! Tells this process's nftables transactions from those of other programs, by the kernel's count of all.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::upkeep::nftables_generation;
use crate::{Error, nft};

#[derive(Clone, Debug, Default)]
pub(super) struct Transactions(Arc<Mutex<Seen>>);

#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    generation: Option<u32>,
    epoch: u64,
}

impl Transactions {
    /// A number that grows whenever another program may have changed the firewall.
    pub fn epoch(&self) -> u64 {
        self.observe().epoch
    }

    fn observe(&self) -> Seen {
        let mut seen = self.0.lock();
        let generation = nftables_generation().ok();
        if generation.is_none() || generation != seen.generation {
            *seen = Seen { generation, epoch: seen.epoch + 1 };
        }
        *seen
    }

    /// Runs one transaction of this process.
    pub async fn run(&self, script: &str) -> Result<(), Error> {
        let before = self.observe().generation;
        nft::apply(script).await?;
        let (mut seen, next) = (self.0.lock(), before.map(|generation| generation.wrapping_add(1)));
        if seen.generation == before && nftables_generation().ok() == next {
            seen.generation = next;
        }
        Ok(())
    }
}
