//! Charges a file that the site writes for a guest, such as a checkpoint that waits for its download.
//!
//! Invariant: such a file only refuses further admissions. It stops no container, and does not shrink a project quota.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use godwit_api::error::ApiProblem;

use super::GuestDisk;

/// The bytes of one file. They count for the account until this is dropped.
pub struct TemporaryCharge {
    guest: GuestDisk,
    bytes: AtomicU64,
    refusal: OnceLock<ApiProblem>,
}

/// A writer that fails once the account, if there is one, has no more room.
pub struct ChargedWriter<W>(pub W, pub Option<Arc<TemporaryCharge>>);

impl GuestDisk {
    /// Begins the charge of an empty file.
    pub async fn temporary(self) -> Result<Arc<TemporaryCharge>, ApiProblem> {
        self.measure().await;
        self.admit(0).await?;
        Ok(Arc::new(TemporaryCharge { guest: self, bytes: AtomicU64::new(0), refusal: OnceLock::new() }))
    }

    pub(super) fn temporary_bytes(&self) -> u64 {
        self.keeper.shared().temporary.get(&self.account).copied().unwrap_or(0)
    }
}

impl TemporaryCharge {
    /// The limit that has failed a write.
    pub fn refusal(&self) -> Option<ApiProblem> {
        self.refusal.get().cloned()
    }

    fn grow(&self, bytes: u64) -> io::Result<()> {
        if let Err(refusal) = self.guest.check(bytes) {
            drop(self.refusal.set(refusal));
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        *self.guest.keeper.shared().temporary.entry(self.guest.account.clone()).or_default() += bytes;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for TemporaryCharge {
    fn drop(&mut self) {
        if let Some(all) = self.guest.keeper.shared().temporary.get_mut(&self.guest.account) {
            *all -= *self.bytes.get_mut();
        }
    }
}

impl<W: Write> Write for ChargedWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.iter().try_for_each(|charge| charge.grow(bytes.len() as u64))?;
        self.0.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
