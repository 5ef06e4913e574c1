//! Finds the sites on an Ethernet segment: a site broadcasts a nonce, and each other site there signs it.
//!
//! No router passes these frames on, and an answer cannot be replayed on another LAN.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_dataplane::lan::{Broadcasts, Segment};
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::Text;
use godwit_protocol::{MeshId, Signable, Signed, SiteId, decode, encode};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::context::SiteContext;

/// IEEE 802's first EtherType for local experiments.
pub(super) const ETHERTYPE: u16 = 0x88b5;

/// The number of calls, and the wait after each. Wi-Fi loses broadcasts.
const CALLS: (u32, Duration) = (3, Duration::from_millis(250));

/// The most answers in a second. Anyone on the LAN can call, and each answer costs a signature.
const ANSWERS_MAX: u32 = 200;

/// A frame's payload. Each is longer than Ethernet's minimum of 46 bytes, and so has no padding.
#[derive(Serialize, Deserialize)]
enum Frame {
    Call(MeshId, Call),
    Answer(Signed<Call>),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Call {
    nonce: [u8; 16],
    subnet: Text<18>,
}

impl Signable for Call {
    const DOMAIN: &'static str = "godwit/lan-roll-call";
    type Author = SiteId;
}

fn send(socket: &Broadcasts, frame: &Frame) {
    socket.send(&encode(frame).expect("a frame is bounded"));
}

async fn receive(socket: &Broadcasts) -> Frame {
    socket.receive(|bytes| decode(bytes).ok()).await
}

/// The members that answer on a segment, and this site.
pub(super) async fn call(context: &SiteContext, segment: &Segment) -> io::Result<BTreeSet<SiteId>> {
    let (socket, mesh, mut present) = (segment.open(ETHERTYPE)?, context.net.mesh(), BTreeSet::from([context.me]));
    let call = Call { nonce: rand::random(), subnet: Text::clipped(&segment.to_string()) };
    for _ in 0..CALLS.0 {
        send(&socket, &Frame::Call(mesh, call.clone()));
        let listen = async {
            loop {
                let Frame::Answer(answer) = receive(&socket).await else { continue };
                let site = answer.author;
                let is_new = !present.contains(&site) && context.ledger.borrow().member(&site).is_some();
                if is_new && answer.body == call && answer.verify(&mesh).is_ok() {
                    present.insert(site);
                }
            }
        };
        let _: Result<(), _> = timeout(scaled(CALLS.1), listen).await;
    }
    Ok(present)
}

/// Answers the calls of this mesh for a subnet. Never returns.
pub(super) async fn answer(context: Arc<SiteContext>, socket: Broadcasts, subnet: String) {
    let (mut second, mut answers) = (Instant::now(), 0);
    loop {
        let Frame::Call(mesh, call) = receive(&socket).await else { continue };
        if second.elapsed() >= Duration::from_secs(1) {
            (second, answers) = (Instant::now(), 0);
        }
        if mesh == context.net.mesh()
            && call.subnet.as_str() == subnet
            && answers < ANSWERS_MAX
            && let Ok(signed) = Signed::sign(&mesh, &context.key, call)
        {
            answers += 1;
            send(&socket, &Frame::Answer(signed.into_signed()));
        }
    }
}
