//! Searches a site's records, page after page.

use futures::{Stream, TryStreamExt, stream};
use godwit_api::view::{FoundRecord, RecordPage};

use super::ApiClient;
use crate::terminal::error::ApiError;

/// The records that meet the conditions of `GET /v1/records`, newest first.
pub fn search<'a>(
    api: &'a ApiClient,
    conditions: &'a [(&'a str, String)],
) -> impl Stream<Item = Result<FoundRecord, ApiError>> + Unpin + 'a {
    let pages = stream::try_unfold(Some(String::new()), move |cursor| async move {
        let Some(cursor) = cursor else { return Ok::<_, ApiError>(None) };
        let page: RecordPage = api.get(&["v1", "records"], &[conditions, &[("cursor", cursor)]].concat()).await?;
        Ok(Some((stream::iter(page.records.into_iter().map(Ok)), page.next)))
    });
    Box::pin(pages.try_flatten())
}
