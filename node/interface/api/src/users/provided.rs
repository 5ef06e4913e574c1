//! The accounts and sessions of the identity provider's users.
//!
//! A session keeps the provider's tokens, encrypted with its own secret. So the site asks the provider only during a request, and
//! its disk is of no use to a thief.
//!
//! Invariant: the names of these users have a prefix that no local user's can have.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use chacha20poly1305::aead::Aead;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit};
use data_encoding::BASE64;
use godwit_options::clock::now;
use godwit_protocol::{Hash, Millis, Time};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::accounts::{Account, check_rights, check_room};
use super::attempts::Attempts;
use super::credentials::{Basis, Credential};
use super::invitations::Invitation;
use super::store::{Batch, Store};
use super::{Users, key_of};
use crate::caller::UserRole;
use crate::error::{ApiProblem, Kind};
use crate::oidc::{Person, Provider, Tokens};
use crate::view::{NewToken, Rights};

pub(super) const PREFIX: &str = "oidc:";

/// The interval at which an open stream tests whether its session is due for a confirmation.
const STREAM_CHECK: Duration = Duration::from_secs(5);

/// Whether a user is the provider's.
pub fn is_provided(user: &str) -> bool {
    user.starts_with(PREFIX)
}

#[derive(Default)]
pub(super) struct Provided {
    provider: Mutex<Option<Arc<Provider>>>,
    /// Apart from those with passwords, so that a provider's failure locks no local admin out.
    attempts: Mutex<Attempts>,
    /// By a session's key. A provider may end a session whose refresh token is used twice.
    confirming: [tokio::sync::Mutex<()>; 16],
}

/// The part of a credential that the provider vouches for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProvidedSession {
    /// The id of the provider's settings, with which the session ends.
    provider: Hash,
    pub(super) rights: Rights,
    confirmed: Time,
    /// The last request for a confirmation.
    asked: Time,
    /// The encrypted [`Tokens`]; none if the secret is itself a token of the provider.
    tokens: Option<String>,
}

impl ProvidedSession {
    pub(super) fn rights_under(&self, provider: Hash) -> Option<Rights> {
        (self.provider == provider).then(|| self.rights.clone())
    }

    /// A clock that is set back must not prolong a session.
    fn age(&self) -> Millis {
        Millis(now().0.abs_diff(self.confirmed.0))
    }

    fn is_due(&self, provider: &Provider) -> bool {
        let settings = &provider.settings;
        let may_ask = Duration::from_millis(now().0.abs_diff(self.asked.0)) >= provider.retry();
        self.tokens.is_some() && self.age() >= if may_ask { settings.recheck_ms } else { settings.offline_ms }
    }
}

impl Credential {
    pub fn is_providers_token(&self) -> bool {
        self.provided.as_ref().is_some_and(|session| session.tokens.is_none())
    }
}

fn cipher(secret: &str) -> ChaCha20Poly1305 {
    ChaCha20Poly1305::new(&blake3::derive_key("godwit: the provider's tokens of a session", secret.as_bytes()).into())
}

fn encrypt(secret: &str, tokens: &Tokens) -> String {
    let (nonce, plain): ([u8; 12], _) = (rand::random(), serde_json::to_vec(tokens).expect("tokens serialize"));
    let encrypted = cipher(secret).encrypt(&nonce.into(), plain.as_slice()).expect("tokens are far below the limit");
    BASE64.encode(&[&nonce[..], &encrypted].concat())
}

fn decrypt(secret: &str, text: &str) -> Option<Tokens> {
    let bytes = BASE64.decode(text.as_bytes()).ok()?;
    let (nonce, encrypted) = bytes.split_first_chunk::<12>()?;
    serde_json::from_slice(&cipher(secret).decrypt(&(*nonce).into(), encrypted).ok()?).ok()
}

fn ended(why: &str) -> ApiProblem {
    ApiProblem::new(Kind::Unauthorized, format!("the session has ended: {why}"))
        .remedy("sign in again; a local user needs no provider")
}

/// Adds the removal of the links that a user has made as an admin.
fn without_links(store: &Store, batch: Batch, user: &str) -> Result<Batch, ApiProblem> {
    store.deleting(batch, |_, link: &Invitation| link.is_open() && link.created_by == user)
}

/// Creates or updates the account of a person.
fn keep_account(store: &Store, name: &str, subject: (String, String), rights: Rights) -> Result<(), ApiProblem> {
    check_rights(store, &rights).map_err(|problem| {
        ApiProblem::new(Kind::Forbidden, problem.error).remedy("ask an admin of this site to run `godwit tenant add`")
    })?;
    let of_issuer = |known: &Account| known.subject.as_ref().is_some_and(|(issuer, _)| *issuer == subject.0);
    let account = match store.get::<Account>(name)?.filter(of_issuer) {
        Some(known) if known.subject.as_ref() != Some(&subject) => {
            return Err(ApiProblem::new(
                Kind::Forbidden,
                format!("another of the provider's users has had the name `{name}`"),
            )
            .remedy("ask an admin of this site, who can free the name with `godwit user rm`"));
        }
        Some(known) if known.rights == rights => return Ok(()),
        Some(known) => Account { rights, ..known },
        None => {
            check_room(store.all::<Account>()?.len())?;
            Account { subject: Some(subject), ..Account::new(rights, None) }
        }
    };
    let batch = Batch::default().put(name, &account);
    store.write(if account.rights.role == UserRole::Admin { batch } else { without_links(store, batch, name)? })
}

impl Users {
    /// Puts a provider in force, and ends the sessions of any other.
    pub async fn set_provider(&self, provider: Option<Provider>) -> Result<(), ApiProblem> {
        let id = provider.as_ref().map(|provider| provider.id);
        *self.0.provided.provider.lock() = provider.map(Arc::new);
        let is_stale =
            move |_: &str, one: &Credential| one.provided.as_ref().is_some_and(|its| Some(its.provider) != id);
        self.change(move |store| {
            let batch = store.deleting(Batch::default(), is_stale)?;
            if batch.is_empty() { Ok(()) } else { store.write(batch) }
        })
        .await
    }

    pub fn provider(&self) -> Result<Arc<Provider>, ApiProblem> {
        self.0.provided.provider.lock().clone().ok_or_else(|| {
            ApiProblem::new(Kind::NotFound, "this site has no identity provider")
                .remedy("at the site with the operator key, `godwit oidc set` names one, and `godwit operator mandate SITE` gives it back to a \
                 site that has rotated its key")
        })
    }

    /// Counts a request that an anonymous caller has the site make to the provider, until [`Self::forgive_attempt`].
    pub(crate) fn attempt_provider(&self, from: Option<IpAddr>) -> Result<Arc<Provider>, ApiProblem> {
        let provider = self.provider()?;
        self.0.provided.attempts.lock().begin(now(), from, None).map(|()| provider)
    }

    pub(crate) fn forgive_attempt(&self, from: Option<IpAddr>) {
        self.0.provided.attempts.lock().succeed(from, None);
    }

    pub(crate) fn name_of(person: &Person) -> String {
        format!("{PREFIX}{}", person.name)
    }

    /// Begins a session, or with a label creates a token, for a person whom the provider has just authenticated.
    pub(crate) async fn begin_provided(
        &self,
        provider: &Provider,
        (person, tokens): (Person, Tokens),
        label: Option<&str>,
    ) -> Result<NewToken, ApiProblem> {
        let credential =
            Credential::new(Self::name_of(&person), label, Some(now().after(provider.settings.session_ms)))?;
        let secret = credential.new_secret();
        let tokens = Some(encrypt(&secret, &tokens));
        self.issue_provided(provider, person, (secret, credential), tokens).await
    }

    async fn issue_provided(
        &self,
        provider: &Provider,
        person: Person,
        (secret, mut credential): (String, Credential),
        tokens: Option<String>,
    ) -> Result<NewToken, ApiProblem> {
        let (name, rights) = (credential.user.clone(), person.rights(&provider.settings)?);
        credential.provided = Some(ProvidedSession {
            provider: provider.id,
            rights: rights.clone(),
            confirmed: now(),
            asked: now(),
            tokens,
        });
        let subject = (provider.settings.issuer.clone(), person.subject);
        self.change(move |store| keep_account(store, &name, subject, rights)).await?;
        self.issue(secret, credential, Basis::Caller(None)).await
    }

    /// Stores a new token of the provider as a credential, or has the provider confirm a session that is due.
    pub(crate) async fn ask_provider(&self, secret: &str) -> Result<(), ApiProblem> {
        let Ok(provider) = self.provider() else { return Ok(()) };
        match self.holder(&key_of(secret))? {
            // Only a JSON Web Token has dots.
            None if secret.contains('.') => {
                let (person, expires) = provider.check_token(secret).await?;
                let credential = Credential::new(Self::name_of(&person), None, Some(expires))?;
                self.issue_provided(&provider, person, (secret.to_owned(), credential), None).await.map(drop)
            }
            Some((Credential { provided: Some(session), .. }, _)) if session.is_due(&provider) => {
                // A task of its own stores the next refresh token even if the caller leaves.
                let confirming = tokio::spawn(self.clone().confirm(provider, secret.to_owned()));
                confirming.await.map_err(|error| ApiProblem::failed(&error))?
            }
            _ => Ok(()),
        }
    }

    async fn confirm(self, provider: Arc<Provider>, secret: String) -> Result<(), ApiProblem> {
        let (key, locks) = (key_of(&secret), &self.0.provided.confirming);
        let _turn = locks[usize::from(blake3::hash(key.as_bytes()).as_bytes()[0]) % locks.len()].lock().await;
        let session = self.holder(&key)?.and_then(|(credential, _)| credential.provided);
        let Some(mut session) = session.filter(|session| session.is_due(&provider)) else { return Ok(()) };
        let tokens = session.tokens.as_ref().and_then(|text| decrypt(&secret, text));
        let mut tokens = tokens.ok_or_else(|| ended("its tokens are damaged"))?;
        let answer = provider.confirm(&mut tokens).await;
        (session.tokens, session.asked) = (Some(encrypt(&secret, &tokens)), now());
        // The outer result is the store's, so that a refusal also ends what the session has made.
        let stored = self.change(move |store| {
            let Some(mut credential) = store.get::<Credential>(&key)? else { return Ok(Ok(())) };
            let settings = &provider.settings;
            let rights = answer.and_then(|person| {
                let rights = person.rights(settings)?;
                keep_account(store, &credential.user, (settings.issuer.clone(), person.subject), rights.clone())
                    .map(|()| rights)
            });
            let verdict = match rights {
                Ok(rights) => {
                    (session.rights, session.confirmed) = (rights, now());
                    Ok(())
                }
                Err(ApiProblem { kind: Kind::Unauthorized | Kind::Forbidden, error, .. }) => {
                    store.write(Batch::default().delete::<Credential>(&key))?;
                    return Ok(Err(ended(&error)));
                }
                Err(_) if session.age() < settings.offline_ms => Ok(()),
                Err(problem) => Err(ended(&problem.error)),
            };
            credential.provided = Some(session);
            store.write(Batch::default().put(&key, &credential)).map(|()| verdict)
        });
        stored.await?
    }

    /// Resolves once the provider no longer confirms the session with this secret; without a secret, never.
    pub(crate) async fn unconfirmed(self, secret: Option<String>) {
        let Some(secret) = secret else { return std::future::pending().await };
        loop {
            tokio::time::sleep(STREAM_CHECK).await;
            if Box::pin(self.ask_provider(&secret)).await.is_err() {
                return;
            }
        }
    }
}
