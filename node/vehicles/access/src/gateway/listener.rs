//! Accepts the connections of vehicles, and reads their datagrams and requests.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ed25519_dalek::SigningKey;
use futures::FutureExt;
use godwit_protocol::{ClientId, decode};
use quinn::{Connection, Endpoint, Incoming, RecvStream, SendStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::debug;

use super::budget::Handshakes;
use super::{Gateway, Refusal};
use crate::message::NOT_ENROLLED;
use crate::transport::{peer_key, server_config};
use crate::view::anchor::{Knowledge, UNSTATED_RULES};
use crate::{join, view};

/// Handshakes in progress. One address can hold 200 at most: its burst, and its rate for the deadline.
const HANDSHAKES_MAX: usize = 1024;
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);

/// Connected clients.
const CONNECTIONS_MAX: usize = 4096;

/// Addresses whose handshakes are counted. Beyond that all budgets start over.
const ADDRESSES_MAX: usize = 16 * 1024;

/// Datagrams that one acknowledgement covers at most. Other tasks run between two batches.
const BATCH: usize = 32;

const TRANSFER_DEADLINE: Duration = Duration::from_secs(60);

/// The gateway's UDP socket. Dropping it closes all connections.
#[derive(Debug)]
pub struct Listener(Endpoint);

impl Listener {
    pub(super) fn bind(gateway: Gateway, key: &SigningKey, address: SocketAddr) -> io::Result<Self> {
        let endpoint = Endpoint::server(server_config(key)?, address)?;
        tokio::spawn(accept(gateway, endpoint.clone()));
        Ok(Self(endpoint))
    }

    /// The bound address.
    ///
    /// # Errors
    /// If the system cannot tell it.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.close(0_u32.into(), b"the site stops");
    }
}

async fn accept(gateway: Gateway, endpoint: Endpoint) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let mut budgets = HashMap::<IpAddr, Handshakes>::new();
    while let Some(incoming) = endpoint.accept().await {
        // A spoofed address must not spend the budget of its true holder.
        if !incoming.remote_address_validated() {
            drop(incoming.retry());
            continue;
        }
        if budgets.len() >= ADDRESSES_MAX {
            budgets.clear();
        }
        let has_room = endpoint.open_connections() < CONNECTIONS_MAX + HANDSHAKES_MAX;
        let is_allowed = has_room && budgets.entry(incoming.remote_address().ip()).or_default().spend();
        match Arc::clone(&handshakes).try_acquire_owned() {
            Ok(permit) if is_allowed => drop(tokio::spawn(serve(gateway.clone(), incoming, permit))),
            _ => {
                gateway.table().refuse(Refusal::Flooding);
                incoming.refuse();
            }
        }
    }
}

async fn serve(gateway: Gateway, incoming: Incoming, permit: OwnedSemaphorePermit) {
    let Ok(Ok(connection)) = timeout(HANDSHAKE_DEADLINE, incoming).await else { return };
    let joins = gateway.table().joins.clone().filter(|_| join::is_join(&connection));
    if let Some(joins) = joins {
        let Ok(Ok(answer)) = timeout(HANDSHAKE_DEADLINE, join::accept(connection, joins)).await else { return };
        drop(permit);
        return drop(timeout(TRANSFER_DEADLINE, answer).await);
    }
    drop(permit);
    let client = peer_key(&connection).map(ClientId).filter(|client| gateway.table().connect(*client, &connection));
    let Some(client) = client else {
        gateway.table().refuse(Refusal::Unenrolled);
        return connection.close(NOT_ENROLLED.into(), b"not enrolled");
    };
    debug!(client = %client.short(), address = %connection.remote_address(), "a client connected");
    tokio::join!(read_datagrams(&gateway, client, &connection), answer_requests(&gateway, client, &connection));
    gateway.table().disconnect(client, &connection);
}

async fn read_datagrams(gateway: &Gateway, client: ClientId, connection: &Connection) {
    while let Ok(first) = connection.read_datagram().await {
        let waiting = std::iter::from_fn(|| connection.read_datagram().now_or_never()?.ok());
        let batch: Vec<_> = std::iter::once(first).chain(waiting).take(BATCH).collect();
        let is_full = batch.len() == BATCH;
        gateway.table().receive(client, connection, batch);
        if is_full {
            tokio::task::yield_now().await;
        }
    }
}

async fn answer_requests(gateway: &Gateway, client: ClientId, connection: &Connection) {
    while let Ok((send, receive)) = connection.accept_bi().await {
        if let Ok(Err(error)) = timeout(TRANSFER_DEADLINE, answer(gateway, client, send, receive)).await {
            debug!(client = %client.short(), %error, "cannot send the directory");
        }
    }
}

async fn answer(gateway: &Gateway, client: ClientId, mut send: SendStream, mut receive: RecvStream) -> io::Result<()> {
    let mut mark = [0; 8];
    receive.read_exact(&mut mark).await.map_err(io::Error::other)?;
    let Some(directory) = gateway.table().directory_for(client) else { return Ok(()) };
    if mark != view::MARK {
        // It asks for the whole state, which no client gets. Its connection stays, and carries its packets.
        gateway.table().note_rules(client, UNSTATED_RULES);
        return Ok(send.finish()?);
    }
    let query = receive.read_to_end(view::QUERY_MAX).await.map_err(io::Error::other)?;
    let query = decode(&query).inspect_err(|_| gateway.table().refuse(Refusal::Malformed)).map_err(io::Error::other)?;
    gateway.table().note_rules(client, Knowledge::of(&query).map_or(UNSTATED_RULES, |known| known.rules));
    let me = gateway.table().me();
    let containers = gateway.table().containers(client);
    let response = spawn_blocking(move || directory.view_response(me, client, &containers, &query)).await?;
    send.write_all(&response.map_err(io::Error::other)?).await?;
    Ok(send.finish()?)
}
