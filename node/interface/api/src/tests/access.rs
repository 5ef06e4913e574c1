//! Holds every route against every role and another tenant, and tests credentials over TCP.

use std::collections::BTreeSet;

use super::*;
use crate::permissions::listed;
use crate::serve::Tcp;
use crate::tls::Identity;
use crate::users::Users;
use crate::view::Registration;

const PASSWORD: &str = "correct horse battery";

/// The users of the table's columns, after the caller without credentials.
const USERS: [(&str, &str, Option<&str>); 5] = [
    ("acme-viewer", "viewer", Some("acme")),
    ("acme-deployer", "deployer", Some("acme")),
    ("viewer", "viewer", None),
    ("deployer", "deployer", None),
    ("admin", "admin", None),
];

/// The fake site, whose containers belong to no tenant, with a store of users.
async fn serve_users(tls: bool) -> Served {
    let dir = tempfile::tempdir().unwrap();
    let (socket, address) = (dir.path().join("api.sock"), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    let tls = tls.then(|| Identity::self_signed(&dir.path().join("api.pem"), vec!["localhost".to_owned()]).unwrap());
    let listeners =
        Listeners::bind_with(&socket, Some(Tcp { address, public: address.ip(), token_file: None, tls })).await;
    let listeners =
        listeners.unwrap().with_users(Users::open(&dir.path().join("users"), Registration::Approval).unwrap());
    let (loopback, stopping) = (listeners.loopback_address().unwrap(), CancellationToken::new());
    let api = Api { site: fake::site(), metrics: Arc::default(), stopping: stopping.clone() };
    let http = Client::builder().tls_certs_only([]).unix_socket(socket.as_path()).build().unwrap();
    let served = Served {
        http,
        token: String::new(),
        serving: tokio::spawn(listeners.serve(api)),
        dir,
        socket,
        loopback,
        stopping,
    };
    served.post("/v1/tenants", json!({ "name": "acme", "quota": { "memory_bytes": 1 << 20 } })).await;
    served
}

impl Served {
    /// As the socket's owner.
    async fn post(&self, path: &str, body: Value) -> Value {
        let response = self.request(Method::POST, path).json(&body).send().await.unwrap();
        let (status, text) = (response.status(), response.text().await.unwrap());
        assert!(status.is_success(), "{path}: {text}");
        serde_json::from_str(&text).unwrap_or_default()
    }

    async fn token_of(&self, user: &str) -> String {
        self.post("/v1/tokens", json!({ "label": "test", "user": user })).await["secret"].as_str().unwrap().to_owned()
    }

    fn tcp(&self, route: &str) -> reqwest::RequestBuilder {
        let (method, path) = route.split_once(' ').unwrap();
        let http = Client::builder().tls_certs_only([]).no_proxy().build().unwrap();
        http.request(method.parse().unwrap(), format!("http://{}{path}", self.loopback))
    }

    async fn public(&self, path: &str, body: Value) -> reqwest::Response {
        self.tcp(&format!("POST {path}")).header("x-godwit-csrf", "1").json(&body).send().await.unwrap()
    }
}

fn table() -> Vec<(Vec<bool>, &'static str)> {
    let rows = include_str!("access.txt").lines().filter(|line| !line.starts_with('#'));
    let row = |line: &'static str| {
        let (marks, route) = line.split_once("  ").unwrap();
        (marks.split(' ').map(|mark| mark == "x").collect(), route)
    };
    rows.map(row).collect()
}

/// A route with the names of things that the fake site has.
fn filled(route: &str) -> String {
    let known =
        [("{container}", "cam"), ("{offer}", "9c"), ("{record}", "88"), ("{client}", "car-7"), ("{site}", "porto")];
    known.iter().fold(route.to_owned(), |route, (name, value)| route.replace(name, value)).replace(['{', '}'], "")
}

#[tokio::test]
async fn the_table_the_permissions_and_the_description_list_the_same_routes() {
    let served = serve_users(false).await;
    let document: Value = served.get("/v1/openapi.json").await.json().await.unwrap();
    let mut described = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for method in [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
            let is_described = methods.get(method.as_str().to_lowercase()).is_some();
            assert_eq!(listed(&method, path).is_some(), is_described, "{method} {path}");
            let status = served.request(method.clone(), &filled(path)).send().await.unwrap().status();
            assert_eq!(status != StatusCode::METHOD_NOT_ALLOWED, is_described, "{method} {path}: {status}");
            described.extend(is_described.then(|| format!("{method} {path}")));
        }
    }
    assert_eq!(described, table().into_iter().map(|(_, route)| route.to_owned()).collect());
}

#[tokio::test]
async fn every_route_admits_exactly_its_roles_and_hides_other_tenants_containers() {
    let served = serve_users(false).await;
    let mut tokens = vec![None];
    for (name, role, tenant) in USERS {
        served.post("/v1/users", json!({ "name": name, "role": role, "tenant": tenant })).await;
        tokens.push(Some(served.token_of(name).await));
    }
    let mut rows = table();
    // It ends the caller's credential.
    rows.sort_by_key(|(_, route)| *route == "POST /v1/auth/logout");
    for (allowed, route) in rows {
        for (column, token) in tokens.iter().enumerate() {
            let (content, body) = match route.rsplit('/').next() {
                Some("exec") => ("application/x-ndjson", "{\"command\":[\"true\"]}\n"),
                Some("terminal") => ("application/json", "{\"command\":[\"sh\"]}"),
                _ => ("application/json", "{}"),
            };
            let request =
                served.tcp(&filled(route)).header("x-godwit-csrf", "1").header("content-type", content).body(body);
            let response =
                token.iter().fold(request, |request, token| request.bearer_auth(token)).send().await.unwrap();
            let (status, who) = (response.status(), format!("{route}, column {column}"));
            let is_tenant = matches!(column, 1 | 2);
            if !allowed[column] {
                assert_eq!(
                    status,
                    if token.is_some() { StatusCode::FORBIDDEN } else { StatusCode::UNAUTHORIZED },
                    "{who}"
                );
            } else if is_tenant && ["{container}", "{offer}", "{record}"].iter().any(|name| route.contains(name)) {
                assert_eq!(status, StatusCode::NOT_FOUND, "{who}: {}", response.text().await.unwrap());
            } else if is_tenant && ["GET /v1/containers", "GET /v1/offers"].contains(&route) {
                assert_eq!(response.json::<Value>().await.unwrap(), json!([]), "{who}");
            } else {
                assert!(![StatusCode::FORBIDDEN, StatusCode::UNAUTHORIZED].contains(&status), "{who}: {status}");
            }
        }
    }
}

#[tokio::test]
async fn a_tenant_deploys_only_for_itself_and_within_its_quota() {
    let served = serve_users(false).await;
    served.post("/v1/tenants", json!({ "name": "other" })).await;
    served.post("/v1/users", json!({ "name": "ana", "role": "deployer", "tenant": "acme" })).await;
    let token = served.token_of("ana").await;
    for (change, expected) in [
        (json!({}), StatusCode::CREATED),
        (json!({ "memory_bytes": (1 << 20) + 1 }), StatusCode::CONFLICT),
        (json!({ "tenant": "other" }), StatusCode::FORBIDDEN),
        (json!({ "ports": [{ "host": 22, "container": 22 }] }), StatusCode::FORBIDDEN),
    ] {
        let mut body = deployment();
        body.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let response = served.tcp("POST /v1/containers").bearer_auth(&token).json(&body).send().await.unwrap();
        assert_eq!(response.status(), expected, "{change}: {}", response.text().await.unwrap());
    }
}

#[tokio::test]
async fn a_registration_waits_for_approval_and_a_session_needs_its_cookie_and_its_header() {
    let served = serve_users(false).await;
    served.post("/v1/users", json!({ "name": "root", "role": "admin" })).await;
    let login = json!({ "name": "ana", "password": PASSWORD });
    assert_eq!(served.public("/v1/auth/register", login.clone()).await.status(), StatusCode::CREATED);
    assert!(served.public("/v1/auth/login", login.clone()).await.status().is_client_error());
    served.post("/v1/users/ana/approve", json!({ "role": "deployer" })).await;

    let signed_in = served.public("/v1/auth/login", login).await;
    assert!(signed_in.headers()["content-security-policy"].to_str().unwrap().starts_with("default-src 'self'"));
    let cookie = signed_in.headers()["set-cookie"].to_str().unwrap().to_owned();
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"), "{cookie}");
    let stop = || served.tcp("POST /v1/containers/cam/stop").header("cookie", cookie.split(';').next().unwrap());
    let half = &signed_in.headers()["x-godwit-session"];
    assert_eq!(stop().header("x-godwit-csrf", "1").send().await.unwrap().status(), StatusCode::UNAUTHORIZED);
    assert!(stop().header("x-godwit-session", half).send().await.unwrap().status().is_success());

    let actions: Value = served.get("/v1/actions").await.json().await.unwrap();
    assert_eq!((&actions[0]["user"], &actions[0]["path"]), (&json!("ana"), &json!("/v1/containers/cam/stop")));
    served.request(Method::DELETE, "/v1/users/ana").send().await.unwrap().error_for_status().unwrap();
    assert_eq!(stop().header("x-godwit-session", half).send().await.unwrap().status(), StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn polls_of_vehicles_and_of_a_fleets_failures_are_logged_once() {
    let (served, paths) = (serve_users(false).await, ["/v1/vehicles", "/v1/fleets/web/failures"]);
    for path in paths.repeat(3) {
        served.get(path).await;
    }
    let actions: Vec<Value> = served.get("/v1/actions").await.json().await.unwrap();
    assert_eq!(paths.map(|path| actions.iter().filter(|action| action["path"] == path).count()), [1, 1]);
}

#[tokio::test]
async fn an_invitation_works_once_and_a_revoked_token_not_at_all() {
    let served = serve_users(false).await;
    let secret = served.post("/v1/user-invitations", json!({ "role": "viewer" })).await["secret"].clone();
    let redeem =
        |name: &str| served.public("/v1/auth/redeem", json!({ "secret": secret, "name": name, "password": PASSWORD }));
    assert_eq!(redeem("ana").await.status(), StatusCode::OK);
    assert!(redeem("bea").await.text().await.unwrap().contains("used"));

    let token: Value = served
        .public("/v1/auth/token", json!({ "name": "ana", "password": PASSWORD, "label": "x" }))
        .await
        .json()
        .await
        .unwrap();
    let status = async || {
        served.tcp("GET /v1/status").bearer_auth(token["secret"].as_str().unwrap()).send().await.unwrap().status()
    };
    assert_eq!(status().await, StatusCode::OK);
    served.request(Method::DELETE, &format!("/v1/tokens/{}", token["id"].as_str().unwrap())).send().await.unwrap();
    assert_eq!(status().await, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn wrong_passwords_are_limited() {
    let served = serve_users(false).await;
    served.post("/v1/users", json!({ "name": "ana", "role": "viewer", "password": PASSWORD })).await;
    let mut statuses = Vec::new();
    while statuses.last() != Some(&StatusCode::TOO_MANY_REQUESTS) && statuses.len() < 30 {
        statuses.push(
            served.public("/v1/auth/login", json!({ "name": "ana", "password": "a wrong guess" })).await.status(),
        );
    }
    assert_eq!((statuses[0], statuses.last()), (StatusCode::UNAUTHORIZED, Some(&StatusCode::TOO_MANY_REQUESTS)));
}

#[tokio::test]
async fn a_tls_listener_tells_a_plain_client_to_use_https() {
    let served = serve_users(true).await;
    let response = served.tcp("GET /v1/auth").send().await.unwrap();
    assert_eq!(response.status(), StatusCode::BAD_REQUEST);
    assert!(response.text().await.unwrap().contains("https://"));
}

#[tokio::test]
async fn a_terminal_takes_input_only_from_the_session_that_opened_it_and_only_with_its_header() {
    let served = serve_users(false).await;
    served.post("/v1/users", json!({ "name": "root", "role": "admin" })).await;
    let login = json!({ "name": "ana", "password": PASSWORD });
    served.public("/v1/auth/register", login.clone()).await;
    served.post("/v1/users/ana/approve", json!({ "role": "deployer" })).await;
    let signed_in = served.public("/v1/auth/login", login).await;
    let cookie = signed_in.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap();
    let send = |route: &str, header: &str, body: Value| {
        served
            .tcp(route)
            .header("cookie", cookie)
            .header(header, &signed_in.headers()["x-godwit-session"])
            .json(&body)
            .send()
    };
    let open = |header| send("POST /v1/containers/cam/terminal", header, json!({ "command": ["sh"], "stdin": true }));
    assert_eq!(open("x-other").await.unwrap().status(), StatusCode::UNAUTHORIZED);
    let output = open("x-godwit-session").await.unwrap();

    let route = format!("POST /v1/terminals/{}", output.headers()["x-godwit-terminal"].to_str().unwrap());
    let typed = json!([{ "kind": "stdin", "data": "bHMK" }, { "kind": "eof" }]);
    for user in ["root", "ana"] {
        let other = served.tcp(&route).bearer_auth(served.token_of(user).await).json(&typed).send().await.unwrap();
        assert_eq!(other.status(), StatusCode::NOT_FOUND, "{user}");
    }
    assert_eq!(send(&route, "x-other", typed.clone()).await.unwrap().status(), StatusCode::UNAUTHORIZED);
    assert_eq!(send(&route, "x-godwit-session", typed).await.unwrap().status(), StatusCode::NO_CONTENT);
    let output = output.text().await.unwrap();
    assert!(output.matches("bHMK").count() == 1 && output.ends_with("\"code\":3}\n"), "{output}");
}
