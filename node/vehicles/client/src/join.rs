//! Enrols this client by a token, and stores the mesh's genesis.
//!
//! Invariant: the key is on disk before a site learns it, so a repeated join takes no second use of the token.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use ed25519_dalek::SigningKey;
use futures::future::select_ok;
use godwit_access::join::{self, Token};
use godwit_access::transport::{client_config, peer_key};
use godwit_os::file::WriteOptions;
use godwit_protocol::bounded::Text;
use quinn::{Connection, Endpoint};
use tokio::time::timeout;

use crate::files;

const CONNECTING: Duration = Duration::from_secs(10);
/// The site answers once the ledger has the enrolment, which waits behind those of other clients.
const ENROLLING: Duration = Duration::from_secs(60);

/// Enrols the key at the token's site, which `sites` locates unless it is empty. Returns the mesh's name.
///
/// # Errors
/// If the site cannot be reached or refuses, or the file has the genesis of another mesh.
pub async fn join(
    token: &Token,
    sites: &[String],
    key: &SigningKey,
    name: &Text<63>,
    file: &Path,
) -> anyhow::Result<String> {
    let path = file.display();
    if file.exists() {
        let is_same = files::read_genesis(file)?.mesh() == token.mesh;
        ensure!(is_same, "{path} is the genesis of another mesh: remove it, or name another file with `--genesis`");
    }
    let addresses =
        if sites.is_empty() { token.addresses.iter().map(ToString::to_string).collect() } else { sites.to_vec() };
    ensure!(!addresses.is_empty(), "the token has no address of its site: pass `--site HOST:PORT`");
    let connecting = select_ok(addresses.iter().map(|address| Box::pin(connect(address, token, key))));
    let connected = timeout(CONNECTING, connecting).await.unwrap_or_else(|_| Err(anyhow!("it does not answer")));
    let ((endpoint, connection), _) = connected.with_context(|| {
        format!(
            "reach the token's site at {} (is its UDP port open? `--site` names another address)",
            addresses.join(", ")
        )
    })?;
    let answer = timeout(ENROLLING, join::request(&connection, token, name)).await;
    connection.close(0_u32.into(), b"");
    endpoint.wait_idle().await;
    let answer =
        answer.map_err(std::io::Error::from).and_then(|it| it).context("ask the site (it is safe to try again)")?;
    let text = answer.map_err(|reason| anyhow!("the site refuses: {reason}"))?;
    let genesis = files::parse_genesis(&text).context("read the site's genesis")?;
    ensure!(genesis.mesh() == token.mesh, "the site has sent the genesis of another mesh than the token's");
    let write = || {
        file.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        godwit_os::file::write(file, &text, WriteOptions::DURABLE.mode(0o644))
    };
    write().with_context(|| format!("write {path} (`--genesis` names another file)"))?;
    Ok(genesis.body.name.to_string())
}

async fn connect(address: &str, token: &Token, key: &SigningKey) -> anyhow::Result<(Endpoint, Connection)> {
    let remote = tokio::net::lookup_host(address).await?.next().context("the name has no address")?;
    let any = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let endpoint = Endpoint::client(SocketAddr::new(any, 0))?;
    let connection = endpoint.connect_with(client_config(key)?, remote, join::SERVER_NAME)?.await?;
    ensure!(peer_key(&connection) == Some(token.site.0), "another site answers there");
    Ok((endpoint, connection))
}
