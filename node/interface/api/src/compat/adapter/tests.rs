//! A program that has the released `SiteEnd` or `Reader` still answers the routes.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::*;
use crate::error::Kind;
use crate::fake;
use crate::request::ASKS_MAX;
use crate::routes::{Api, router};

/// Answers only the list of containers.
#[derive(Debug)]
struct Lister;

impl Reader for Lister {
    fn answer(&self, request: ApiRequest) -> Option<ApiRequest> {
        let ApiRequest::Containers(reply) = request else { return Some(request) };
        reply.send(Ok(fake::containers()));
        None
    }
}

#[tokio::test]
async fn routes_reach_the_reader_and_then_the_site_end_as_released_requests() {
    let (site, mut end) = channel();
    let site = site.with_reader(Arc::new(Lister));
    let routes = router(Api { site, metrics: Arc::default(), stopping: CancellationToken::new() });
    for (route, body, expected) in [
        ("GET status", "", "Status("),
        ("GET overview", "", "Query(Overview("),
        ("GET proposals", "", "Membership(Proposals("),
        ("GET profiles", "", "Service(Profiles("),
        ("POST containers/cam/stop", "", "Stop("),
        ("POST containers/cam/checkpoint", "", "Application(BackUp("),
        ("POST containers/cam/revisions", "{}", "Application(Revision("),
        ("POST containers/cam/update", r#"{"constraints":{"pin":true}}"#, "Trust(Constrain("),
    ] {
        let (method, path) = route.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(format!("/v1/{path}"));
        let request = request.header("content-type", "application/json").body(Body::from(body)).unwrap();
        let dropped = async { format!("{:?}", end.asks.recv().await.unwrap()) };
        let dropped = tokio::time::timeout(Duration::from_secs(10), dropped);
        let (response, asked) = tokio::join!(routes.clone().oneshot(request), dropped);
        assert!(asked.as_ref().is_ok_and(|asked| asked.starts_with(expected)), "{route}: {asked:?}");
        assert_eq!(response.unwrap().status(), StatusCode::SERVICE_UNAVAILABLE, "{route}");
    }
}

#[tokio::test]
async fn the_answer_to_a_released_request_is_the_operations_answer() {
    let ((site, mut end), offer) = (channel(), OfferId([0x9c; 32]));
    let migrate = Operation::Migrate { prefer: None, force: false };
    let answered = async {
        let Some(ApiRequest::Migrate { reply, .. }) = end.asks.recv().await else { panic!("nothing is to move") };
        assert_eq!(*reply.caller(), Caller::local());
        reply.send(Ok(offer));
    };
    let asked = site.command(Duration::from_secs(10), Target::Container(ContainerId([1; 16])), migrate);
    assert_eq!(tokio::join!(asked, answered).0, Ok(offer));
}

#[tokio::test]
async fn a_site_that_hangs_or_stops_is_said_to() {
    let (site, end) = channel();
    let short = Duration::from_millis(1);
    for _ in 0..ASKS_MAX {
        assert_eq!(site.ask(short, ApiRequest::Status).await.unwrap_err().kind, Kind::Timeout);
    }
    let full = site.ask(short, ApiRequest::Status).await.unwrap_err();
    assert_eq!(full.kind, Kind::Unavailable);
    assert!(full.error.contains("waiting"), "{full}");
    drop(end);
    let stopped = site.ask(short, ApiRequest::Status).await.unwrap_err();
    assert!(stopped.error.contains("stopping"), "{stopped}");
}
