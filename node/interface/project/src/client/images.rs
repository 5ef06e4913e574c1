//! Brings an image archive to a site, by its path on the site's machine or as an upload.

use std::path::{Path, PathBuf};

use futures::TryStreamExt;
use godwit_api::error::Kind;
use godwit_api::query::Upload;
use godwit_api::view::{ImageList, ImageView, LoadImage};
use godwit_protocol::bounded::Text;
use tokio_util::io::ReaderStream;

use super::ApiClient;
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::{Out, measure_bytes};

/// Bytes that are read and sent at a time.
const CHUNK: usize = 256 << 10;

/// Gives the site the archive at an absolute path.
pub async fn load(api: &ApiClient, archive: PathBuf, name: Option<Text<255>>, out: Out) -> Result<ImageView, CliError> {
    let request = LoadImage { archive, name };
    let by_path = || api.post::<_, ImageView>(&["v1", "images"], &request);
    let image = if api.is_url() {
        match upload(api, &request.archive, request.name.as_ref(), out).await {
            // A site on this machine takes more by path: any size, and several images.
            Err(CliError::Api(ApiError::Refused(problem)))
                if api.is_loopback() && matches!(problem.kind, Kind::TooLarge | Kind::Invalid) =>
            {
                by_path().await.map_err(|_| ApiError::Refused(problem))?
            }
            uploaded => uploaded?,
        }
    } else {
        by_path().await?
    };
    Ok(image)
}

async fn upload(api: &ApiClient, archive: &Path, name: Option<&Text<255>>, out: Out) -> Result<ImageView, CliError> {
    let file = tokio::fs::File::open(archive).await.map_err(CliError::file("open", archive))?;
    let size = file.metadata().await.map_err(CliError::file("read", archive))?.len();
    // The site would refuse it too, but a client that is still sending may see only a closed connection.
    let limit = api.get::<ImageList>(&["v1", "images"], &[]).await?.upload_limit_bytes;
    if size > limit {
        return Err(ApiError::Refused(Upload::too_large(limit)).into());
    }
    let bar = out.progress("upload");
    let (shown, mut sent) = (bar.clone(), 0);
    let chunks = ReaderStream::with_capacity(file, CHUNK).inspect_ok(move |chunk| {
        sent += chunk.len() as u64;
        measure_bytes(&shown, if sent < size { "upload" } else { "check and load" }, sent, size);
    });
    let query: Vec<_> = name.iter().map(|name| ("name", name.to_string())).collect();
    let answer = api.upload(&["v1", "images", "upload"], &query, size, reqwest::Body::wrap_stream(chunks)).await;
    bar.finish_and_clear();
    Ok(answer?)
}
