//! Entry points for the decoders outside the ledger.

use std::fs;
use std::path::Path;

use godwit_api::view::Deploy;
use godwit_chunks::wire::{Answer, Request};
use godwit_config::storage::genesis as file;
use godwit_containers::Spec;
use godwit_layer::{Form, Limits, Receiver};
use godwit_ledger::state::State;
use godwit_protocol::capacity::Capacity;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::handoff::manifest::Manifest;
use godwit_protocol::protection::FailoverMessage;
use godwit_protocol::record::membership::{Membership, Proposal};
use godwit_protocol::report::Report;
use godwit_protocol::version::Announcement;
use godwit_protocol::{Signed, decode};
use libp2p::bytes::Bytes;

use crate::canonical;
use crate::mesh::MESH;

/// A directory beside a layer's root.
pub const OUTSIDE: &str = "outside";

/// A site's capacity or a client's report.
pub fn gossip(bytes: &[u8]) -> bool {
    let mesh = MESH.state().mesh();
    let capacity = canonical::<Signed<Capacity>>(bytes).map(|capacity| capacity.verify(&mesh).is_ok());
    let report = canonical::<Signed<Report>>(bytes).map(|report| report.verify(&mesh).is_ok());
    let announcement = canonical::<Signed<Announcement>>(bytes)
        .map(|announcement| announcement.verify(&mesh).is_ok_and(|it| it.body.attributes.unknown_critical().is_none()));
    capacity.or(report).or(announcement).is_some()
}

/// A word of a site about a handoff.
pub fn word(bytes: &[u8]) -> bool {
    let Some(word) = canonical::<DirectMessage>(bytes) else { return false };
    let mesh = MESH.state().mesh();
    match word {
        DirectMessage::Yield(signed) | DirectMessage::Resumed(signed) => drop(signed.verify(&mesh)),
        DirectMessage::Report(signed) => drop(signed.verify(&mesh)),
        DirectMessage::Attachment(signed) => drop(signed.verify(&mesh)),
        DirectMessage::Fix(signed) => drop(signed.verify(&mesh)),
        DirectMessage::Failover(FailoverMessage::Grant(signed)) => drop(signed.verify(&mesh)),
        DirectMessage::Failover(FailoverMessage::Approval(signed)) => drop(signed.verify(&mesh)),
        DirectMessage::News(news) => {
            drop(news.capacity.map(|signed| signed.verify(&mesh)));
            drop(news.announcement.map(|signed| signed.verify(&mesh)));
        }
        DirectMessage::ImageWanted { .. }
        | DirectMessage::Preparing { .. }
        | DirectMessage::Early(_)
        | DirectMessage::Failover(_) => {}
    }
    true
}

/// What travels on a pull's stream, either way: a manifest that is taken touches nothing outside of its directory.
pub fn transfer(bytes: &[u8]) -> bool {
    let asked = canonical::<Request>(bytes).is_some();
    let Ok(answer) = Answer::decode(Bytes::copy_from_slice(bytes)) else { return asked };
    assert_eq!(answer.encode(), bytes, "one answer, one form");
    let Answer::Manifest(manifest) = answer else { return true };
    let Ok(manifest) = decode::<Manifest>(&manifest) else { return asked };
    manifest.root().expect("what was decoded can be encoded");
    let _ = manifest.bytes();
    if manifest.check().is_err() {
        return asked;
    }
    assert!(manifest.files.iter().all(|file| !file.path.as_str().starts_with('/')));
    true
}

/// What a source says of a writable layer or a volume, while its container runs and when that stands: nothing is made outside
/// of its root, whatever tree the source signs.
pub fn layer(bytes: &[u8]) -> bool {
    let sealed = godwit_layer::testing::sealed(bytes);
    lay(bytes) | sealed.is_ok_and(|sealed| sealed != bytes && lay(&sealed))
}

#[allow(clippy::disallowed_methods)] // The tree is shallow.
fn lay(bytes: &[u8]) -> bool {
    let dir = tempfile::tempdir().expect("a temporary folder");
    // Where the samples' symbolic link leads.
    let outside = dir.path().join(OUTSIDE);
    fs::create_dir(&outside).expect("a folder beside the root");
    let root = dir.path().join("root");
    let mut taken = false;
    for form in [Form::Overlay, Form::Plain] {
        fs::create_dir(&root).expect("a root");
        let limits = Limits { entries: 1_000, content: 64 << 20, ..Limits::default() };
        let mut receiver = Receiver::open(&root, form, limits).expect("an empty root");
        let mut session = receiver.greet(bytes, std::io::sink());
        while session.as_mut().is_ok_and(|session| receiver.round(session).is_ok()) {}
        taken |= receiver.apply(bytes).is_ok();
        let names = |dir: &Path| fs::read_dir(dir).expect("a folder").count();
        assert_eq!((names(dir.path()), names(&outside)), (2, 0), "nothing outside of the root");
        fs::remove_dir_all(&root).expect("the root goes");
    }
    taken
}

/// A genesis file.
pub fn genesis(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    let Ok(genesis) = file::from_text(text) else { return false };
    if genesis.check().is_err() {
        return false;
    }
    let again = file::from_text(&file::to_text(&genesis)).expect("what was written is read");
    assert_eq!(again.mesh(), genesis.mesh(), "one mesh, whatever file founds it");
    let _ = State::founded(&genesis);
    true
}

/// The body of a request, or of an answer with blocks.
pub fn request(bytes: &[u8]) -> bool {
    let blocks = godwit_api::raw::split(bytes).inspect(|blocks| assert_eq!(godwit_api::raw::join(blocks), bytes));
    let deploy = serde_json::from_slice::<Deploy>(bytes);
    let spec = std::str::from_utf8(bytes).ok().and_then(|json| Spec::from_json(json).ok());
    let membership = serde_json::from_slice::<Membership>(bytes);
    let proposal = serde_json::from_slice::<Proposal>(bytes);
    if let Some(spec) = &spec {
        let _ = spec.deploy.check();
    }
    blocks.is_some() || deploy.is_ok() || spec.is_some() || membership.is_ok() || proposal.is_ok()
}
