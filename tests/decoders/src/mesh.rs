//! A mesh with known keys and a short history, against which the decoders check their input.

use std::sync::LazyLock;

use godwit_ledger::block::Committed;
use godwit_ledger::genesis::Genesis;
use godwit_ledger::record::VerifiedRecord;
use godwit_ledger::replica::{Config, Replica};
use godwit_ledger::state::State;
use godwit_ledger::testing::{Mesh, key, register, site};
use godwit_protocol::{Message, Millis, OfferId, Signable, Signed, SiteId, Time};

/// Sites: four validators, a member, an observer.
pub const SITES: u8 = 6;

/// The validator that hears what comes from outside. Not site 0, which proposes next and takes nobody else's proposal.
pub const LISTENER: u8 = 1;

/// The mesh.
pub static MESH: LazyLock<Midst> = LazyLock::new(Midst::new);

/// What is known of it.
pub struct Midst {
    mesh: Mesh,
    /// Its one open offer.
    pub offer: OfferId,
}

impl Midst {
    fn new() -> Self {
        let mut mesh = Mesh::new();
        mesh.say(1, Message::Register(register(2)));
        let offer = mesh.offered(1);
        Self { mesh, offer }
    }

    /// The founding document.
    #[must_use]
    pub const fn genesis(&self) -> &Genesis {
        &self.mesh.genesis
    }

    /// The state before the first block.
    #[must_use]
    pub fn founded(&self) -> State {
        State::founded(&self.mesh.versioned())
    }

    /// The blocks.
    #[must_use]
    pub fn chain(&self) -> &[Committed] {
        &self.mesh.chain
    }

    /// The state after the last.
    #[must_use]
    pub const fn state(&self) -> &State {
        &self.mesh.state
    }

    /// When the next block may be built.
    #[must_use]
    pub fn now(&self) -> Time {
        self.mesh.now.after(Millis(10))
    }

    /// A message as a site's next record.
    ///
    /// # Panics
    /// When it is too large for a record.
    #[must_use]
    pub fn sign(&self, by: u8, message: Message) -> VerifiedRecord {
        let (sequence, expires) = (self.state().next_sequence(&site(by)), self.now().after(Millis(60_000)));
        self.mesh.sign_as(by, sequence, expires, message)
    }

    /// The same body with a signature that holds, if its author is another validator than the [`LISTENER`].
    ///
    /// # Panics
    /// Never: what was decoded can be encoded.
    #[must_use]
    pub fn sign_anew<T: Signable<Author = SiteId>>(&self, said: Signed<T>) -> Option<Signed<T>> {
        let author = (0..4).find(|number| *number != LISTENER && site(*number) == said.author)?;
        Some(Signed::sign(&self.state().mesh(), &key(author), said.body).expect("it was decoded").into_signed())
    }

    /// A validator's replica at the end of the history.
    ///
    /// # Panics
    /// Never: its log is empty.
    #[must_use]
    pub fn replica(&self, number: u8) -> Replica {
        Replica::new(Config::new(key(number)), self.state().clone(), &[]).expect("an empty log")
    }

    /// A validator's replica before the history, of which it need not fetch every block.
    ///
    /// # Panics
    /// Never: its log is empty.
    #[must_use]
    pub fn newcomer(&self, number: u8) -> Replica {
        let config = Config { archives: false, ..Config::new(key(number)) };
        Replica::new(config, self.founded(), &[]).expect("an empty log")
    }
}
