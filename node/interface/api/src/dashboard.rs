//! Serves the dashboard's files, which `node/interface/api/build.rs` embeds compressed with gzip.
//!
//! The files are public: they hold no data of the site, and the page signs in through the API.

use std::io::Read;

use axum::http::header::{ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::header::{ETAG, IF_NONE_MATCH, VARY};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use axum::response::{Html, IntoResponse, Response};
use flate2::read::GzDecoder;

use super::error::ApiProblem;

/// URL paths with their gzipped contents.
type Files = &'static [(&'static str, &'static [u8])];

/// Empty if the program was built without the dashboard.
static FILES: Files = include!(concat!(env!("OUT_DIR"), "/dashboard.rs"));

const INDEX: &str = "/index.html";

/// The names of the files in this directory hold a hash of their contents.
const HASHED: &str = "/assets/";

const ABSENT: &str = "<!doctype html><html lang=en><meta charset=utf-8><meta name=color-scheme content='light dark'>\
    <title>Godwit</title><h1>This godwit was built without its dashboard</h1>\
    <p>Install Node.js 26 or newer with npm, then install godwit again and restart it. In a checkout, run \
    <code>touch node/interface/api/build.rs</code> before you build.<p>The command line and the API work without the dashboard.";

/// Whether a request is for the dashboard and not for the API.
#[must_use]
pub fn is_page(method: &Method, path: &str) -> bool {
    let is_api = matches!(path.split('/').nth(1), Some("v1" | "metrics"));
    (method == Method::GET || method == Method::HEAD) && !is_api
}

/// The response to a request that no route matches; none if it is not for the dashboard either.
pub(super) fn respond(method: &Method, path: &str, headers: &HeaderMap) -> Option<Response> {
    is_page(method, path).then(|| respond_from(FILES, path, headers)).flatten()
}

fn respond_from(files: Files, path: &str, headers: &HeaderMap) -> Option<Response> {
    let find = |path: &str| files.iter().find(|file| file.0 == path).map(|file| serve(file.0, file.1, headers));
    // The page routes by itself, so a browser gets it for every path. Other clients get the API's 404.
    let is_route = path == "/" || (!path.starts_with(HASHED) && lists(headers, &ACCEPT, "text/html"));
    let absent = || ([(CACHE_CONTROL, "no-store")], Html(ABSENT)).into_response();
    find(path).or_else(|| is_route.then(|| find(INDEX).unwrap_or_else(absent)))
}

fn serve(path: &str, gzipped: &'static [u8], headers: &HeaderMap) -> Response {
    // Weak, because both encodings have it.
    let tag = format!("W/\"{}\"", &blake3::hash(gzipped).to_hex()[..32]);
    let cache = if path.starts_with(HASHED) { "public, max-age=31536000, immutable" } else { "no-cache" };
    let caching = [(CACHE_CONTROL, cache), (ETAG, tag.as_str()), (VARY, "accept-encoding")];
    if lists(headers, &IF_NONE_MATCH, &tag) {
        return (StatusCode::NOT_MODIFIED, caching).into_response();
    }
    let content_type = [(CONTENT_TYPE, media_type(path))];
    if lists(headers, &ACCEPT_ENCODING, "gzip") {
        return (caching, content_type, [(CONTENT_ENCODING, "gzip")], gzipped).into_response();
    }
    let mut plain = Vec::new();
    match GzDecoder::new(gzipped).read_to_end(&mut plain) {
        Ok(_) => (caching, content_type, plain).into_response(),
        Err(error) => ApiProblem::failed(&error).into_response(),
    }
}

/// Whether a header's comma-separated list names `wanted`, with a weight other than zero.
fn lists(headers: &HeaderMap, name: &HeaderName, wanted: &str) -> bool {
    let is_refusal = |part: &str| part.strip_prefix("q=").is_some_and(|weight| weight.parse() == Ok(0.0_f32));
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|item| {
        let mut parts = item.split(';').map(str::trim);
        parts.next() == Some(wanted) && !parts.any(is_refusal)
    })
}

fn media_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("txt") => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn files() -> Files {
        let gzip = |text: &str| -> &'static [u8] {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(text.as_bytes()).unwrap();
            encoder.finish().unwrap().leak()
        };
        vec![(INDEX, gzip("page")), ("/assets/main-1a.js", gzip("script"))].leak()
    }

    fn get(files: Files, path: &str, headers: &[(HeaderName, &str)]) -> Option<Response> {
        let headers = headers.iter().map(|(name, value)| (name.clone(), value.parse().unwrap())).collect();
        respond_from(files, path, &headers)
    }

    async fn body(response: Response) -> Vec<u8> {
        axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap().to_vec()
    }

    #[test]
    fn only_reads_outside_the_api_are_pages() {
        for path in ["/", "/sites/ab", "/v1x", "/assets/a.js"] {
            assert!(is_page(&Method::GET, path) && is_page(&Method::HEAD, path), "{path}");
            assert!(!is_page(&Method::POST, path), "{path}");
        }
        for path in ["/v1", "/v1/", "/v1/status", "/metrics"] {
            assert!(!is_page(&Method::GET, path), "{path}");
        }
    }

    #[tokio::test]
    async fn a_browser_gets_the_page_for_its_routes_but_not_for_a_missing_asset() {
        let browser = [(ACCEPT, "text/html,application/xml;q=0.9,*/*;q=0.8")];
        assert_eq!(body(get(files(), "/containers/ab", &browser).unwrap()).await, b"page");
        assert_eq!(body(get(files(), "/", &[]).unwrap()).await, b"page");
        assert!(get(files(), "/assets/main-0z.js", &browser).is_none());
        assert!(get(files(), "/containers/ab", &[(ACCEPT, "*/*")]).is_none());
    }

    #[tokio::test]
    async fn a_file_is_compressed_only_for_a_client_that_accepts_gzip() {
        let files = files();
        let script = |encodings| get(files, files[1].0, &[(ACCEPT_ENCODING, encodings)]).unwrap();
        let compressed = script("br, gzip;q=0.5");
        assert_eq!(compressed.headers()[CONTENT_ENCODING], "gzip");
        assert_eq!(compressed.headers()[CONTENT_TYPE], "text/javascript; charset=utf-8");
        assert_eq!(body(compressed).await, files[1].1);
        for encodings in ["identity", "gzip;q=0"] {
            assert!(!script(encodings).headers().contains_key(CONTENT_ENCODING));
            assert_eq!(body(script(encodings)).await, b"script");
        }
    }

    #[test]
    fn assets_are_cached_for_good_and_the_page_is_revalidated() {
        let files = files();
        let asset = get(files, files[1].0, &[]).unwrap();
        assert!(asset.headers()[CACHE_CONTROL].to_str().unwrap().ends_with("immutable"));
        let page = get(files, "/", &[]).unwrap();
        assert_eq!(page.headers()[CACHE_CONTROL], "no-cache");
        let status = |earlier: &Response| {
            get(files, "/", &[(IF_NONE_MATCH, earlier.headers()[ETAG].to_str().unwrap())]).unwrap().status()
        };
        assert_eq!(status(&page), StatusCode::NOT_MODIFIED);
        assert_eq!(status(&asset), StatusCode::OK);
    }

    #[tokio::test]
    async fn a_build_without_the_dashboard_says_how_to_get_it() {
        let page = String::from_utf8(body(get(&[], "/", &[]).unwrap()).await).unwrap();
        assert!(page.contains("Install Node.js"), "{page}");
    }
}
