//! Sends a file that the site has written for one response.

use std::fs::File;
use std::time::Duration;

use axum::body::Body;
use futures::StreamExt;
use godwit_os::deadline::scaled;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::ReaderStream;

/// A transfer of a backup ends after this long without progress.
pub const STALL: Duration = Duration::from_secs(60);

const CHUNK_BYTES: usize = 256 << 10;

/// A file without a name, whose space is freed with this value.
pub struct Download {
    pub file: File,
    /// Counts the file for a tenant's disk limit until it is dropped.
    pub charge: Box<dyn Send>,
}

impl Download {
    /// A task owns the file, because a connection does not poll its body while the client reads nothing.
    pub fn into_body(self) -> Body {
        let (Self { file, charge }, (sender, receiver)) = (self, mpsc::channel(1));
        tokio::spawn(async move {
            let _charge = charge;
            let mut chunks = ReaderStream::with_capacity(tokio::fs::File::from_std(file), CHUNK_BYTES);
            while let Some(chunk) = chunks.next().await {
                if sender.send_timeout(chunk, scaled(STALL)).await.is_err() {
                    break;
                }
            }
        });
        Body::from_stream(ReceiverStream::new(receiver))
    }
}
