//! Enrols a client by a token, at the site that has issued it.
//!
//! ```text
//!  handshake:  the server name "join"; each end proves its key, and the client compares the site's with the token
//!  request:    the token's secret │ the client's name
//!  response:   0 │ the genesis file, or 1 │ the reason for the refusal
//! ```
//!
//! Invariant: the secret is sent only to the site that the token names.

use std::str::FromStr;
use std::{fmt, io};

use data_encoding::BASE64URL_NOPAD;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::codec::{decode, encode};
use godwit_protocol::{ClientId, Hash, MeshId, SiteId};
use quinn::Connection;
use quinn::crypto::rustls::HandshakeData;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::transport::peer_key;

/// The server name by which a client that is not enrolled gets a connection.
pub const SERVER_NAME: &str = "join";

const PREFIX: &str = "godwit-client1.";
/// The bytes of the hash that reveal a token which was copied wrongly.
const CHECK: usize = 4;
const REQUEST_MAX: usize = 1024;
/// A genesis of 256 founders with 8 addresses each has some 700 KB.
const RESPONSE_MAX: usize = 2 << 20;

/// All that a client needs to enrol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The secret, of which the site keeps only a hash.
    pub secret: Hash,
    /// The mesh, by which the client checks the genesis.
    pub mesh: MeshId,
    /// The issuing site.
    pub site: SiteId,
    /// Its access addresses, each as `HOST:PORT`.
    pub addresses: List<Text<64>, 4>,
}

/// A text is no token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a whole token of `godwit client token create`; those begin with `{PREFIX}`")]
pub struct BadToken;

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let body = encode(self).map_err(|_| fmt::Error)?;
        write!(f, "{PREFIX}{}", BASE64URL_NOPAD.encode(&[&Hash::of(&body).0[..CHECK], &body].concat()))
    }
}

impl FromStr for Token {
    type Err = BadToken;

    /// Ignores the line breaks and the byte order mark that a mail or an editor may add.
    fn from_str(text: &str) -> Result<Self, BadToken> {
        let text: String = text.trim_start_matches('\u{feff}').split_whitespace().collect();
        let bytes =
            text.strip_prefix(PREFIX).and_then(|rest| BASE64URL_NOPAD.decode(rest.as_bytes()).ok()).ok_or(BadToken)?;
        let parts = bytes.split_at_checked(CHECK).filter(|(check, body)| **check == Hash::of(body).0[..CHECK]);
        decode(parts.ok_or(BadToken)?.1).map_err(|_| BadToken)
    }
}

/// A client's request, for the site to answer with its genesis file or a refusal.
#[derive(Debug)]
pub struct JoinCall {
    /// The key that the client has proved to hold.
    pub client: ClientId,
    /// The secret of its token.
    pub secret: Hash,
    /// The name that it asks for.
    pub name: Text<63>,
    /// Takes the answer.
    pub answer: oneshot::Sender<Result<String, String>>,
}

/// Asks for the enrolment. Returns the genesis file, or the site's refusal.
///
/// # Errors
/// If the connection ends, or is not to the token's site.
pub async fn request(connection: &Connection, token: &Token, name: &Text<63>) -> io::Result<Result<String, String>> {
    if peer_key(connection) != Some(token.site.0) {
        return Err(io::Error::other("another site than the token's answers there"));
    }
    let (mut send, mut receive) = connection.open_bi().await?;
    send.write_all(&encode(&(token.secret, name)).map_err(io::Error::other)?).await?;
    send.finish()?;
    let response = receive.read_to_end(RESPONSE_MAX).await.map_err(io::Error::other)?;
    let (status, text) = response.split_first().ok_or(io::ErrorKind::UnexpectedEof)?;
    let text = String::from_utf8_lossy(text);
    Ok(if *status == 0 { Ok(text.into_owned()) } else { Err(Text::<1024>::clipped(&text).to_string()) })
}

pub(crate) fn is_join(connection: &Connection) -> bool {
    let data = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    data.is_some_and(|data| data.server_name.as_deref() == Some(SERVER_NAME))
}

/// Reads a connection's request. Returns the future that passes it to the site, and answers it.
pub(crate) async fn accept(
    connection: Connection,
    site: mpsc::Sender<JoinCall>,
) -> io::Result<impl Future<Output = io::Result<()>>> {
    let client = ClientId(peer_key(&connection).ok_or(io::ErrorKind::InvalidData)?);
    let (mut send, mut receive) = connection.accept_bi().await?;
    let request = receive.read_to_end(REQUEST_MAX).await.map_err(io::Error::other)?;
    let (secret, name) = decode(&request).map_err(io::Error::other)?;
    Ok(async move {
        let (answer, answered) = oneshot::channel();
        site.send(JoinCall { client, secret, name, answer }).await.map_err(io::Error::other)?;
        let answer = answered.await.map_err(io::Error::other)?;
        let (Ok(text) | Err(text)) = &answer;
        send.write_all(&[&[u8::from(answer.is_err())], text.as_bytes()].concat()).await?;
        send.finish()?;
        // A refused stranger must not keep its place among the connections.
        let lingers = std::time::Duration::from_secs(if answer.is_ok() { 30 } else { 2 });
        drop(tokio::time::timeout(lingers, connection.closed()).await);
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_line_breaks_and_no_other_change() {
        let addresses = List::first([Text::clipped("192.0.2.1:4102")]);
        let token = Token { secret: Hash([7; 32]), mesh: MeshId([8; 32]), site: SiteId([9; 32]), addresses };
        let text = token.to_string();
        assert_eq!(format!("\u{feff}{}\r\n {}\n", &text[..40], &text[40..]).parse(), Ok(token));
        for bad in ["", &text[..text.len() - 4], &format!("{}_{}", &text[..40], &text[41..])] {
            assert_eq!(bad.parse::<Token>(), Err(BadToken), "{bad}");
        }
    }
}
