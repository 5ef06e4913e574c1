//! The messages of `proposal` and `join` streams, and the token of an invitation.
//!
//! Each stream carries one JSON request and one JSON answer. The connection proves who sends them.

use std::fmt;
use std::io;
use std::str::FromStr;
use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use futures::{SinkExt, StreamExt};
use godwit_api::error::ApiProblem;
use godwit_api::view::{ProposalView, ProposedChange};
use godwit_ledger::block::{Block, Height};
use godwit_ledger::recover::recovery_in;
use godwit_net::{PeerStream, framing, greet};
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::operator::Mandate;
use godwit_protocol::record::amendment::MeshProposal;
use godwit_protocol::record::membership::{MAX_VALIDATORS, Member, Proposal, Role};
use godwit_protocol::record::quorum_recovery::{Consent, RecoveryPlan, Tip};
use godwit_protocol::seats::Seating;
use godwit_protocol::{Hash, MeshId, Message, OperatorId, Signable, Signature, Signed, SiteId, Time, decode, encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tokio_util::codec::Framed;

/// Maximum size in bytes of a message on a `proposal` stream. It fits a record with the approvals of all validators.
pub const PROPOSAL_MAX: usize = 1 << 20;

/// Maximum size in bytes of a join request, and of its answer, which includes the genesis.
pub const APPLICATION_MAX: usize = 8 << 10;
pub const ADMISSION_MAX: usize = 4 << 20;

/// Timeout for one request and its answer together.
const EXCHANGE: Duration = Duration::from_secs(10);

const TOKEN_PREFIX: &str = "godwit1";

/// A proposal as it is sent to validators. It names no membership epoch, so that it outlives changes that concern other members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Petition {
    pub nonce: Hash,
    pub action: ProposedChange,
    pub force: bool,
    /// The operator whose mandate a new member asks for, and whether that mandate allows commands.
    pub mandate: Option<(OperatorId, bool)>,
}

impl Petition {
    pub fn id(&self, proposer: &SiteId) -> Hash {
        Hash::of_parts("godwit/petition", &[&proposer.0, &encode(self).unwrap_or_default()])
    }
}

/// An operator's approval of a proposal, for all sites that obey it. It holds for one epoch, so it cannot be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endorsement {
    pub proposal: Hash,
    pub epoch: u64,
}

impl Signable for Endorsement {
    const DOMAIN: &'static str = "godwit/endorsement";
    type Author = OperatorId;
}

/// A proposer's request to a validator.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Approve a proposal for the present epoch.
    Approve(Box<Ask>),
    /// Append a record that has enough approvals.
    Append { message: Box<Message>, force: bool },
    /// Withdraw the proposal with this id, which has ended without a record.
    Withdraw(Hash),
    /// Approve a change of seats, without asking the admin.
    Seat { epoch: u64, seating: Seating },
    /// Take a step of a recovery. Any member may be asked.
    Recover(Box<RecoveryStep>),
    /// Approve the next step in the removal of an ephemeral site, without asking the admin. Rules 5.
    Expire { epoch: u64, site: SiteId },
}

/// A request of a recovery's initiator.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecoveryStep {
    /// Say whether you would take part.
    Survey(RecoveryPlan, Vec<Signed<Consent>>),
    /// Stop following the former validators, and sign your tip.
    Pledge(RecoveryPlan, Vec<Signed<Consent>>),
    Sign(Block),
    Cancel(RecoveryPlan),
}

impl RecoveryStep {
    pub fn plan(&self) -> Option<&RecoveryPlan> {
        match self {
            Self::Survey(plan, _) | Self::Pledge(plan, _) | Self::Cancel(plan) => Some(plan),
            Self::Sign(block) => recovery_in(block).map(|recovery| &recovery.plan),
        }
    }
}

/// A site's standing towards a recovery.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Survey {
    pub height: Height,
    /// Whether it would vote on a block of the present validators.
    pub votes: bool,
    pub accepts: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ask {
    pub petition: Petition,
    pub epoch: u64,
    pub endorsements: List<Signed<Endorsement>, MAX_VALIDATORS>,
    /// The proposer's mandate, which proves which operator it belongs to.
    pub mandate: Option<Signed<Mandate>>,
    /// The validators that have approved so far. Unverified, and used only for display.
    pub approved_by: List<SiteId, MAX_VALIDATORS>,
}

/// A validator's answer to a proposer's request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    Approved(Box<Approval>, Option<Box<OperatorApproval>>),
    /// The validator's admin has not decided yet.
    Waiting,
    Rejected,
    /// The validator cannot approve or append at present, for this reason.
    Blocked(Text<512>),
    Done,
    Surveyed(Survey),
    Pledged(Box<Signed<Tip>>),
    /// The signature of a recovery's block.
    Signed(Signature),
}

/// A validator's signed approval, as it goes into the ledger record.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Approval {
    Membership(Signed<Proposal>),
    Mesh(Signed<MeshProposal>),
}

/// Signatures made with an operator key, once the admin of the site that holds the key has approved a proposal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OperatorApproval {
    pub endorsement: Signed<Endorsement>,
    /// The new member's mandate, if the proposal asks for one from this operator.
    pub mandate: Option<Signed<Mandate>>,
}

/// The content of an invitation's token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub mesh: MeshId,
    /// The inviting site's multiaddresses.
    pub addresses: List<Text<255>, 8>,
    pub operator: Option<OperatorId>,
    pub role: Role,
    pub expires: Time,
    /// The seed of the Ed25519 key with which the invitation's holder connects.
    pub secret: Hash,
}

impl Signable for Invitation {
    const DOMAIN: &'static str = "godwit/invitation";
    type Author = SiteId;
}

/// An invitation with its inviter's signature, which shows whether it was altered.
#[derive(Clone, Debug)]
pub struct Token(pub Signed<Invitation>);

/// An error in parsing an invitation token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    #[error("this is not an invitation: one begins with `{TOKEN_PREFIX}`")]
    Other,
    #[error("the invitation is altered or incomplete")]
    Altered,
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{TOKEN_PREFIX}{}", BASE64URL_NOPAD.encode(&encode(&self.0).map_err(|_| fmt::Error)?))
    }
}

impl FromStr for Token {
    type Err = BadToken;

    /// Accepts the whole line that `godwit invite` prints, and line breaks that a mail program has added.
    fn from_str(text: &str) -> Result<Self, BadToken> {
        let text: String = text.chars().filter(|c| !c.is_whitespace() && *c != '\u{feff}').collect();
        let encoded = text.trim_start_matches("godwitjoin").strip_prefix(TOKEN_PREFIX).ok_or(BadToken::Other)?;
        let bytes = BASE64URL_NOPAD.decode(encoded.as_bytes()).map_err(|_| BadToken::Altered)?;
        let signed: Signed<Invitation> = decode(&bytes).map_err(|_| BadToken::Altered)?;
        let mesh = signed.body.mesh;
        signed.verify(&mesh).map(|verified| Self(verified.into_signed())).map_err(|_| BadToken::Altered)
    }
}

/// A site's request to join, signed by its own key. The site repeats it to poll for the outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Application {
    /// The invitation's public key.
    pub invitation: SiteId,
    pub member: Member,
    /// Whether the joining site has an operator of its own, and so asks for no mandate.
    pub independent: bool,
}

impl Signable for Application {
    const DOMAIN: &'static str = "godwit/application";
    type Author = SiteId;
}

/// The inviting site's answer to a join request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Admission {
    Admitted(Box<Welcome>),
    Pending(Box<ProposalView>),
    Refused(ApiProblem),
}

/// The genesis, mandate and peer addresses with which a new member starts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Welcome {
    /// The genesis file's text.
    pub genesis: String,
    pub mandate: Option<Signed<Mandate>>,
    /// Multiaddresses of present members with their keys, because the founders may have left.
    pub peers: Vec<String>,
    /// The hashes of the recoveries in the inviting site's ledger. The new site accepts them on its word, as it does the genesis.
    #[serde(default)]
    pub recoveries: Vec<Hash>,
    /// Whether the new site is to declare itself ephemeral.
    #[serde(default)]
    pub ephemeral: bool,
}

/// Sends a request, and reads an answer of at most `limit` bytes.
pub async fn ask<A: DeserializeOwned>(
    stream: &mut PeerStream,
    limit: usize,
    request: &impl Serialize,
) -> io::Result<A> {
    let mut frames = Framed::new(stream, framing(limit));
    let exchange = async {
        frames.send(bytes::Bytes::from(serde_json::to_vec(request)?)).await?;
        Ok(serde_json::from_slice(&frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)??)?)
    };
    timeout(scaled(EXCHANGE), exchange).await?
}

/// Reads a request of at most `limit` bytes, and sends its answer.
pub async fn answer<R: DeserializeOwned, A: Serialize>(
    mut stream: PeerStream,
    limit: usize,
    answer: impl AsyncFnOnce(R) -> A,
) -> io::Result<()> {
    let exchange = async {
        greet(&mut stream).await?;
        let mut frames = Framed::new(stream, framing(limit));
        let request = serde_json::from_slice(&frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)??)?;
        let answer = serde_json::to_vec(&answer(request).await)?;
        frames.codec_mut().set_max_frame_length(ADMISSION_MAX);
        frames.send(bytes::Bytes::from(answer)).await?;
        // Dropping the stream before the asker has closed it could discard the answer.
        drop(frames.next().await);
        Ok(())
    };
    timeout(scaled(EXCHANGE), exchange).await?
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::SigningKey;

    use super::*;

    #[test]
    fn a_token_survives_a_mail_and_no_alteration() {
        let (mesh, addresses) = (MeshId([1; 32]), List::first([Text::clipped("/ip4/192.0.2.1/tcp/4101")]));
        let body =
            Invitation { mesh, addresses, operator: None, role: Role::Member, expires: Time(9), secret: Hash([2; 32]) };
        let text = Token(Signed::sign(&mesh, &SigningKey::from_bytes(&[3; 32]), body.clone()).unwrap().into_signed())
            .to_string();
        let wrapped = format!("\u{feff}godwit join {}\r\n {}\r\n", &text[..70], &text[70..]);
        assert_eq!(wrapped.parse::<Token>().unwrap().0.body, body);
        for at in TOKEN_PREFIX.len()..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            assert_eq!([&text[..at], other, &text[at + 1..]].concat().parse::<Token>().err(), Some(BadToken::Altered));
            assert_eq!(text[..at].parse::<Token>().err(), Some(BadToken::Altered));
        }
        assert_eq!("K10abc".parse::<Token>().err(), Some(BadToken::Other));
    }
}
