//! Issues and revokes the tokens by which clients enrol themselves at this site, and serves their holders.
//!
//! Invariant: a use is on disk before its enrolment is submitted, so no crash lets a token enrol more clients than it may.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt;
use godwit_access::join::{JoinCall, Token};
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{ClientTokenView, Enroll, NewClientToken};
use godwit_config::storage::layout::CLIENT_TOKENS;
use godwit_config::storage::{damage, genesis, json};
use godwit_daemon_core::problem::{stopping, unsaved};
use godwit_options::clock::now;
use godwit_protocol::bounded::Text;
use godwit_protocol::{ClientId, Hash, Millis, Time};
use serde::{Deserialize, Serialize};
use tokio_stream::wrappers::ReceiverStream;
use tracing::info;

use super::Commands;
use super::clients::parse_labels;

/// The most clients of a mesh.
const USES_MAX: u32 = 65_536;
const VALID_MAX: Millis = Millis(366 * 86_400_000);
/// Each request reads them all.
const TOKENS_MAX: usize = 256;
/// The enrolments that are under way at once, and so share blocks.
const JOINS_AT_ONCE: usize = 16;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct StoredToken {
    /// The hash of its secret.
    digest: Hash,
    uses: u32,
    used: u32,
    expires: Time,
    labels: Vec<String>,
    /// The clients that have taken a use, and whose enrolment has not been seen committed. They may try again.
    pending: BTreeSet<ClientId>,
}

fn digest(secret: &Hash) -> Hash {
    Hash::of_parts("godwit/client-token", &[&secret.0])
}

impl StoredToken {
    fn view(&self) -> ClientTokenView {
        let Self { digest, uses, used, expires, labels, .. } = self.clone();
        ClientTokenView { id: digest.short(), token: None, uses, used, expires_ms: expires, labels }
    }
}

/// Takes a use of a token, unless the client has one or is enrolled. Returns the labels that it gives.
fn take_use(
    all: &mut [StoredToken],
    secret: &Hash,
    client: ClientId,
    is_enrolled: bool,
    at: Time,
) -> Result<Vec<String>, &'static str> {
    let token =
        all.iter_mut().find(|its| its.digest == digest(secret)).ok_or("the token is unknown, or was revoked")?;
    if at >= token.expires {
        return Err("the token has expired");
    }
    if !is_enrolled && !token.pending.contains(&client) {
        token.used = Some(token.used + 1).filter(|used| *used <= token.uses).ok_or("the token is used up")?;
        token.pending.insert(client);
    }
    Ok(token.labels.clone())
}

impl Commands {
    /// Reads the tokens, and writes them back if `change` has changed them.
    async fn with_tokens<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Vec<StoredToken>) -> Result<T, ApiProblem> + Send + 'static,
    ) -> Result<T, ApiProblem> {
        let (data, lock) = (self.context.config.data_dir.clone(), Arc::clone(&self.tokens));
        let work = move || {
            let _alone = lock.lock();
            let before: Vec<StoredToken> =
                damage::read_json(&data, CLIENT_TOKENS).map_err(|error| ApiProblem::failed(&error))?;
            let (mut all, file) = (before.clone(), data.join(CLIENT_TOKENS));
            let answer = change(&mut all)?;
            if all == before { Ok(answer) } else { json::write(&file, &all).map(|()| answer).map_err(unsaved) }
        };
        tokio::task::spawn_blocking(work).await.map_err(|_| stopping())?
    }

    pub async fn client_tokens(self: Arc<Self>) -> Result<Vec<ClientTokenView>, ApiProblem> {
        self.with_tokens(|all| Ok(all.iter().map(StoredToken::view).collect())).await
    }

    pub async fn create_client_token(self: Arc<Self>, wanted: NewClientToken) -> Result<ClientTokenView, ApiProblem> {
        let (NewClientToken { uses, valid_ms, labels }, context) = (wanted, &self.context);
        let labels = parse_labels(&labels)?.0.iter().map(ToString::to_string).collect();
        if !(1..=USES_MAX).contains(&uses) || !(1..=VALID_MAX.0).contains(&valid_ms) {
            return Err(ApiProblem::new(
                Kind::Invalid,
                "a token has 1 to 65,536 uses, and is valid for at most a year",
            ));
        }
        if context.config.access.listen.is_none() || !context.ledger.borrow().is_eligible(&context.me) {
            return Err(ApiProblem::new(Kind::Conflict, "this site serves no vehicles, so none could use its token")
                .remedy("make the token at a site that is no observer, and whose `access_listen` is not \"off\""));
        }
        let (secret, addresses) = (Hash(rand::random()), context.config.access.coverage.access.clone());
        let token = Token { secret, mesh: context.net.mesh(), site: context.me, addresses };
        let (expires, pending) = (now().after(Millis(valid_ms)), BTreeSet::new());
        let stored = StoredToken { digest: digest(&secret), uses, used: 0, expires, labels, pending };
        self.with_tokens(move |all| {
            if all.len() >= TOKENS_MAX {
                all.retain(|its| now() < its.expires);
            }
            if all.len() >= TOKENS_MAX {
                return Err(ApiProblem::new(Kind::Conflict, format!("this site has {TOKENS_MAX} tokens"))
                    .remedy("revoke some, and give one token several uses"));
            }
            all.push(stored.clone());
            Ok(ClientTokenView { token: Some(token.to_string()), ..stored.view() })
        })
        .await
    }

    pub async fn revoke_client_token(self: Arc<Self>, id: String) -> Result<(), ApiProblem> {
        self.with_tokens(move |all| {
            all.extract_if(.., |its| its.digest.short() == id).last().map(drop).ok_or_else(|| {
                ApiProblem::new(Kind::NotFound, "this site has no token with that id")
                    .remedy("`godwit client token list` shows the ids, at the site that has made the token")
            })
        })
        .await
    }

    /// Answers the holders of tokens until the site stops.
    pub async fn serve_joins(self: Arc<Self>) {
        let (queue, calls) = tokio::sync::mpsc::channel(JOINS_AT_ONCE);
        self.gateway.pass_joins_to(queue);
        let serve = |JoinCall { client, secret, name, answer }| {
            let this = Arc::clone(&self);
            async move { drop(answer.send(this.join(client, secret, name).await.map_err(|problem| problem.error))) }
        };
        ReceiverStream::new(calls).for_each_concurrent(JOINS_AT_ONCE, serve).await;
    }

    async fn join(self: Arc<Self>, client: ClientId, secret: Hash, name: Text<63>) -> Result<String, ApiProblem> {
        let is_enrolled = self.context.ledger.borrow().client(&client).is_some();
        let refused = |why| ApiProblem::new(Kind::Forbidden, format!("{why}: ask the mesh's operator for another"));
        let labels =
            self.with_tokens(move |all| take_use(all, &secret, client, is_enrolled, now()).map_err(refused)).await?;
        let genesis = genesis::load(&self.context.config.genesis).map_err(|error| ApiProblem::failed(&error))?;
        if !is_enrolled {
            let name =
                Text::clipped(Some(name.as_str().trim()).filter(|name| !name.is_empty()).unwrap_or(&client.short()));
            let enrol =
                || Arc::clone(&self).enroll(Enroll { client, name: name.clone(), labels: Some(labels.clone()) });
            match enrol().await {
                // Another enrolment has taken the address first.
                Err(problem) if problem.kind == Kind::Conflict => enrol().await,
                enrolled => enrolled,
            }?;
            info!(client = %client.short(), %name, token = digest(&secret).short(), "a token has enrolled a client");
        }
        let settle = move |all: &mut Vec<StoredToken>| {
            all.iter_mut().for_each(|token| _ = token.pending.remove(&client));
            Ok(())
        };
        self.with_tokens(settle).await.map(|()| genesis::to_text(&genesis))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_counts_each_client_once_until_it_is_used_up_or_expires() {
        let (secret, labels, pending) = (Hash([1; 32]), Vec::new(), BTreeSet::new());
        let mut all = [StoredToken { digest: digest(&secret), uses: 2, used: 0, expires: Time(10), labels, pending }];
        let mut take =
            |secret, n, is_enrolled, at| take_use(&mut all, &secret, ClientId([n; 32]), is_enrolled, Time(at)).err();
        assert_eq!(take(digest(&secret), 1, false, 0), Some("the token is unknown, or was revoked"));
        assert_eq!([(1, false), (1, false), (9, true), (2, false)].map(|(n, is)| take(secret, n, is, 0)), [None; 4]);
        assert_eq!(take(secret, 3, false, 0), Some("the token is used up"));
        assert_eq!([9, 10].map(|at| take(secret, 1, false, at)), [None, Some("the token has expired")]);
    }
}
