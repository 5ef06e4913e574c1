//! A mesh with a protected container, and the records about it.

use godwit_protocol::bounded::List;
use godwit_protocol::protection::{Checkpoint, Content, Protection, Recovery, TakeoverApproval};
use godwit_protocol::record::failover::{FailoverChange, StandbyBid, Takeover};
use godwit_protocol::{Hash, Message, Millis, PerMille, Signed};

use super::{Mesh, container, key, offer, register, site};
use crate::block::Height;

/// Site 0 owns container 1, and site 1 is its standby.
pub fn protected() -> Mesh {
    protected_at(2)
}

/// The same under other rules.
pub fn protected_at(rules: u16) -> Mesh {
    let mut mesh = Mesh::founded_at(rules);
    mesh.say(0, Message::Register(register(1)));
    let protection = Some(Protection { recovery: Recovery::Resume, every: Millis(5_000) });
    mesh.say(0, FailoverChange::Protect { container: container(1), protection }.into());
    mesh.say(0, seek(&[1]));
    mesh.say(1, standby_bid(mesh.state.height(), false, 0));
    mesh
}

pub fn seek(named: &[u8]) -> Message {
    let named = List::first(named.iter().copied().map(site));
    FailoverChange::SeekStandby { container: container(1), needs: offer(1, 1, &[]).needs, named }.into()
}

pub fn standby_bid(round: Height, same_network: bool, load: u16) -> Message {
    FailoverChange::StandbyBid {
        container: container(1),
        round,
        bid: StandbyBid { same_network, load: PerMille(load) },
    }
    .into()
}

/// A checkpoint of container 1 as it is now, signed by a site.
pub fn checkpoint(mesh: &Mesh, by: u8) -> Signed<Checkpoint> {
    let (state, container) = (&mesh.state, container(1));
    let checkpoint = Checkpoint {
        container,
        epoch: state.container(&container).expect("it is registered").epoch,
        term: state.standby(&container).expect("it has a standby").term,
        sequence: 1,
        lease_membership: state.membership_epoch(),
        taken: state.time(),
        content: Content::Memory,
        root: Hash::ZERO,
    };
    Signed::sign(&state.mesh(), &key(by), checkpoint).expect("small").into_signed()
}

/// A takeover of container 1 from its suspected owner.
pub fn takeover(mesh: &Mesh, checkpoint: &Signed<Checkpoint>, approvers: &[u8]) -> Message {
    let (state, known) = (&mesh.state, mesh.state.container(&container(1)).expect("it is registered"));
    let suspicion = state.suspicion(&known.owner).expect("its owner is suspected");
    let approval = TakeoverApproval { site: known.owner, suspicion, membership: state.membership_epoch() };
    let sign = |by: &u8| Signed::sign(&state.mesh(), &key(*by), approval).expect("small").into_signed();
    let approvals = List::first(approvers.iter().map(sign));
    FailoverChange::Takeover(Takeover { epoch: known.epoch, suspicion, checkpoint: checkpoint.clone(), approvals })
        .into()
}
