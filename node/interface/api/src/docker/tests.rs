//! Runs the Docker API against a site whose containers the test changes.

use std::sync::Arc;

use godwit_protocol::{ContainerId, Epoch};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::catalog::{Entry, FRESH, PATIENCE};
use super::{DockerApi, events};
use crate::handles::{ClientApi, ContainerApi, ImageApi, MembershipApi, MeshApi, ReadApi, ServiceApi, VolumeApi};
use crate::operation::{Operation, Target};
use crate::pending::Pending;
use crate::view::{ContainerState, ContainerView, Health};
use crate::{SiteHandle, fake};

const PROXY: ContainerId = ContainerId([1; 16]);
const TENANTS: ContainerId = ContainerId([3; 16]);

#[derive(Clone)]
struct Site(Arc<Mutex<Vec<ContainerView>>>);

impl ReadApi for Site {
    fn containers(&self) -> Pending<Vec<ContainerView>> {
        Pending::ready(Ok(self.0.lock().clone()))
    }
}

impl ContainerApi for Site {
    fn operate(&self, _: Target, _: Operation) -> Pending<Value> {
        let labels = json!({ "route": "/", "godwit.compose.digest": "hunter2" });
        let options = json!({ "labels": labels, "health": { "command": ["true"] } });
        Pending::ready(Ok(json!({
            "hostname": "h", "command": [], "env": ["PASSWORD=hunter2"], "volumes": [], "options": options,
            "exposed": ["80/tcp"], "compose_service": "web",
        })))
    }
}

impl VolumeApi for Site {}
impl ImageApi for Site {}
impl ClientApi for Site {}
impl MeshApi for Site {}
impl MembershipApi for Site {}
impl ServiceApi for Site {}

/// The operator's `proxy` and `shop-web-2`, two tenants' containers, and another operator's.
fn mesh() -> (Site, DockerApi) {
    let all = [("proxy", None), ("shop-web-2", None), ("db", Some("acme")), ("db", Some("zenith")), ("guest", None)];
    let view = |(number, (name, tenant)): (u8, (&str, Option<&str>))| ContainerView {
        container: ContainerId([number; 16]),
        name: name.to_owned(),
        tenant: tenant.map(str::to_owned),
        foreign: name == "guest",
        project: Some("shop".to_owned()),
        state: ContainerState::Running,
        health: Some(Health::Healthy),
        epoch: Epoch(1),
        ports: Vec::new(),
        ..fake::containers().remove(0)
    };
    let site = Site(Arc::new(Mutex::new((1..).zip(all).map(view).collect())));
    (site.clone(), DockerApi::new(SiteHandle::of(site, tokio::sync::broadcast::Sender::new(1))))
}

async fn ask(api: &DockerApi, holder: ContainerId, request: &str) -> (u16, Value) {
    let (method, uri) = request.split_once(' ').unwrap();
    let response = api.clone().respond(holder, method.parse().unwrap(), uri.parse().unwrap()).await;
    let status = response.status().as_u16();
    (status, serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap())
}

async fn names(api: &DockerApi, holder: ContainerId, query: &str) -> String {
    let (_, list) = ask(api, holder, &format!("GET /v1.44/containers/json?{query}")).await;
    list.as_array().unwrap().iter().map(|one| one["Names"][0].as_str().unwrap()).collect()
}

#[tokio::test]
async fn a_holder_sees_its_tenant_and_no_environment() {
    let (_, api) = mesh();
    assert_eq!(names(&api, PROXY, "").await, "/acme.db/proxy/shop-web-2/zenith.db");
    assert_eq!(names(&api, PROXY, "filters=%7B%22label%22:%5B%22route%22%5D%7D").await, "/proxy/shop-web-2");
    assert_eq!(names(&api, TENANTS, "all=1").await, "/db");
    for other in ["proxy", "01", "04", "zenith.db"] {
        for part in ["json", "logs?stdout=1", "stats"] {
            assert_eq!(ask(&api, TENANTS, &format!("GET /containers/{other}/{part}")).await.0, 404, "{other}");
        }
    }
    assert_eq!(ask(&api, ContainerId([5; 16]), "GET /containers/json").await.0, 403);

    let (_, web) = ask(&api, PROXY, "GET /containers/shop-web-2/json").await;
    assert_eq!(web["Config"]["Labels"]["com.docker.compose.container-number"], "2");
    assert_eq!(web["NetworkSettings"]["Ports"], json!({ "80/tcp": null }));
    assert!(web["NetworkSettings"]["Networks"]["shop_default"]["IPAddress"].is_string());
    assert!(!web.to_string().contains("hunter2"), "{web}");
}

#[tokio::test]
async fn a_holder_finds_itself_by_its_engines_id_and_then_its_networks() {
    let (_, api) = mesh();
    let (_, itself) = ask(&api, PROXY, &format!("GET /containers/{}/json", "ab".repeat(32))).await;
    assert_eq!(itself["Name"], "/proxy");
    let id = &itself["NetworkSettings"]["Networks"]["shop_default"]["NetworkID"];
    let (_, network) = ask(&api, PROXY, &format!("GET /networks/{}", id.as_str().unwrap())).await;
    assert_eq!((&network["Name"], &network["Id"]), (&json!("shop_default"), id));
    assert_eq!(ask(&api, PROXY, "GET /networks/absent").await.0, 404);
}

#[tokio::test]
async fn a_tenants_first_list_is_whole_long_after_the_operators() {
    let (_, api) = mesh();
    names(&api, PROXY, "").await;
    tokio::time::sleep(godwit_os::deadline::scaled(PATIENCE)).await;
    assert_eq!(names(&api, TENANTS, "").await, "/db");
}

#[tokio::test]
async fn a_client_can_send_its_whole_request_before_it_reads_the_refusal() {
    let ((_, api), (mut client, server)) = (mesh(), tokio::io::duplex(4096));
    tokio::spawn(api.serve(PROXY, server, || ()));
    client.write_all(b"POST /containers/create HTTP/1.1\r\ncontent-length: 500000\r\n\r\n").await.unwrap();
    client.write_all(&vec![b' '; 500_000]).await.unwrap();
    let mut status = [0; 12];
    client.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 403");
}

#[tokio::test]
async fn a_tenants_connections_leave_room_for_all_others() {
    let ((_, api), mut places) = (mesh(), Vec::new());
    while let Some(place) = api.take_place(TENANTS).await {
        places.push(place);
    }
    assert!(api.take_place(PROXY).await.is_some() && api.take_place(ContainerId([4; 16])).await.is_some());
    places.pop();
    assert!(api.take_place(TENANTS).await.is_some());
}

#[tokio::test]
async fn a_write_is_refused_with_the_command_that_does_it() {
    let (_, api) = mesh();
    for (request, command) in [
        ("POST /v1.44/containers/proxy/restart", "restart"),
        ("DELETE /containers/proxy", "rm"),
        ("POST /containers/create", "deploy"),
        ("PUT /containers/proxy/archive", "cp"),
    ] {
        let (status, refusal) = ask(&api, PROXY, request).await;
        assert!(
            status == 403 && refusal["message"].as_str().unwrap().ends_with(&format!("`godwit {command}`")),
            "{refusal}"
        );
    }
}

#[tokio::test]
async fn a_move_is_no_event_and_an_exit_is_one() {
    let (site, api) = mesh();
    let holder = api.catalog.holder(PROXY).await.unwrap();
    let mut before: Vec<Entry> = holder.list().await.unwrap();
    for (state, epoch, health, expected) in [
        (ContainerState::Frozen, 1, Some(Health::Healthy), ""),
        (ContainerState::Unknown, 2, None, ""),
        (ContainerState::Running, 2, Some(Health::Starting), ""),
        (ContainerState::Running, 2, Some(Health::Healthy), ""),
        (ContainerState::Stopped, 2, None, "die"),
        (ContainerState::Running, 2, Some(Health::Starting), "start"),
        (ContainerState::Running, 2, Some(Health::Unhealthy), "health_status: unhealthy"),
    ] {
        let view = ContainerView { state, epoch: Epoch(epoch), health, ..site.0.lock()[1].clone() };
        site.0.lock()[1] = view;
        tokio::time::sleep(FRESH).await;
        let after = holder.list().await.unwrap();
        let actions: String = events::between(&before, &after).into_iter().map(|(_, action)| action).collect();
        assert_eq!(actions, expected, "{state:?}, {health:?}");
        before = after;
    }
}
