//! Users and tenants who do not trust each other, at a real site's API on loopback.

mod backups;
mod connections;
mod credentials;
mod imitations;
mod lemonldap;
mod names;
mod provider;

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::os::fd::AsRawFd;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, artifacts};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrIn};
use serde_json::{Value, json};

const PASSWORD: &str = "correct horse battery";

/// A header line that authenticates nobody.
const NOBODY: &str = "accept: */*";

/// A mesh of one site, and the address of its API.
struct Site {
    mesh: Mesh,
    api: SocketAddr,
}

/// Connects from the loopback address with this number, and sends a text.
fn send(from: u32, to: SocketAddr, text: &str) -> Result<TcpStream> {
    let own = socket::socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    let source = SocketAddrV4::new(Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + from), 0);
    socket::bind(own.as_raw_fd(), &SockaddrIn::from(source))?;
    let mut stream = TcpStream::from(own);
    stream.set_read_timeout(Some(LONG))?;
    stream.set_write_timeout(Some(LONG))?;
    socket::connect(stream.as_raw_fd(), &SockaddrIn::new(127, 0, 0, 1, to.port())).context("connect")?;
    stream.write_all(text.as_bytes())?;
    Ok(stream)
}

/// A request's head. `who` is the header line with the credential.
fn head(who: &str, request: &str, length: usize) -> String {
    let content = format!("content-type: application/json\r\ncontent-length: {length}");
    format!("{request} HTTP/1.0\r\n{who}\r\nx-godwit-csrf: 1\r\n{content}\r\n\r\n")
}

fn status(stream: &TcpStream) -> Result<u16> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).context("no response")?;
    Ok(line.split(' ').nth(1).context("the connection was closed")?.parse()?)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn bearer(token: &Value) -> String {
    format!("authorization: Bearer {}", text(&token["secret"]))
}

/// The header lines with which a browser continues the session that a response begins.
fn session_in(response: &str) -> Result<String> {
    let cookie = response.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    let half = response.lines().find_map(|line| line.strip_prefix("x-godwit-session: ")).unwrap_or_default();
    Ok(format!("cookie: {}\r\nx-godwit-session: {half}", cookie.with_context(|| response.to_owned())?))
}

impl Site {
    fn up(name: &str, settings: &Settings) -> Result<Self> {
        Self::of(Mesh::up(Node::here("n1", &artifacts::scratch(name)?)?, settings)?)
    }

    fn of(mesh: Mesh) -> Result<Self> {
        let link = mesh.node(1).post("/v1/user-invitations", r#"{"role":"viewer"}"#)?;
        Ok(Self { api: text(&link["link"]).split('/').nth(2).context("no link")?.parse()?, mesh })
    }

    fn root(&self) -> &Node {
        self.mesh.node(1)
    }

    /// Adds a user, and returns a token of half an hour.
    fn user(&self, name: &str, role: &str, tenant: Option<&str>) -> Result<Value> {
        let user = json!({ "name": name, "role": role, "tenant": tenant, "password": PASSWORD });
        self.root().post("/v1/users", &user.to_string())?;
        self.root().ask(&["token", "create", "test", "--user", name, "--expires", "30m"])
    }

    fn request(&self, who: &str, request: &str, body: &Value) -> Result<TcpStream> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        send(0, self.api, &(head(who, request, body.len()) + &body))
    }

    fn status(&self, who: &str, request: &str) -> Result<u16> {
        status(&self.request(who, request, &Value::Null)?)
    }

    fn post(&self, who: &str, path: &str, body: &Value) -> Result<Value> {
        let response = std::io::read_to_string(self.request(who, &format!("POST {path}"), body)?)?;
        ensure!(response.starts_with("HTTP/1.0 2"), "{path}: {response}");
        Ok(serde_json::from_str(response.split_once("\r\n\r\n").context("no body")?.1).unwrap_or_default())
    }
}

#[test]
fn every_request_for_a_containers_secrets_is_logged() -> Result<()> {
    let site = Site::up("users-log", &Settings::usual())?;
    let ana = bearer(&site.user("ana", "deployer", None)?);
    for (method, what) in [("GET", "logs"), ("POST", "exec"), ("POST", "checkpoint"), ("GET", "spec"), ("GET", "check")]
    {
        let path = format!("/v1/containers/db/{what}");
        site.status(&ana, &format!("{method} {path}"))?;
        let log: Value = site.root().ask(&["user", "log"])?;
        ensure!(log[0]["user"] == "ana" && log[0]["path"] == path, "{path} is not logged");
    }
    Ok(())
}

#[test]
fn a_removed_tenants_data_stays_and_no_site_gives_it_to_a_new_one_unasked() -> Result<()> {
    let mut site = Site::up("users-tenants", &Settings::usual())?;
    site.mesh.join(Node::here("n2", &artifacts::scratch("users-tenants-2")?)?, &[], &Settings::usual())?;
    site.root().say(&["tenant", "add", "acme"])?;
    site.root().say(&["profile", "add", "private", "--tenant", "acme", "--cpus", "1", "--memory", "64m"])?;
    site.root().say(&["tenant", "rm", "acme"])?;
    for node in &site.mesh.nodes {
        site.mesh.until("the site has the profile", LONG, |_| {
            ensure!(node.get("/v1/profiles")?.contains("private"));
            Ok(())
        })?;
        let refusal = node.say(&["tenant", "add", "acme"]).err().context("the new tenant has the old one's profile")?;
        ensure!(format!("{refusal:#}").contains("the profile private"), "{refusal:#}");
        node.say(&["tenant", "add", "acme", "--adopt"])?;
    }
    Ok(())
}
