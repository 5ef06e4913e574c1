use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;
use godwit_packet::IP_BYTES_MAX;
use godwit_packet::testing::tcp;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol::Tcp;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::codec::FramedRead;
use tokio_util::io::InspectReader;

use super::*;
use crate::testing::{MESH, QUIC, Site, TCP, config, pair, site, soon};
use crate::{MemberInfo, MemberSet, NetConfig, Refusal, framing, greet, quic};

const LARGE: &[u8] = &[7; 60_000];

/// Serves packets. A batch with a large packet is delivered only while `gate` has a permit.
fn serve(at: &Site, gate: Arc<Semaphore>) -> mpsc::UnboundedReceiver<Packet> {
    let (heard, packets) = mpsc::unbounded_channel();
    at.net.serve_packets(move |_, mut incoming| {
        let (heard, gate) = (heard.clone(), Arc::clone(&gate));
        async move {
            while let Some(batch) = incoming.next_batch().await {
                for packet in batch {
                    if packet.len() > LARGE.len() {
                        drop(gate.acquire().await);
                    }
                    drop(heard.send(packet));
                }
            }
        }
    });
    packets
}

fn open_gate() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(1))
}

#[tokio::test]
async fn a_flow_arrives_whole_and_in_its_order_though_it_changes_lanes() {
    for listen in [QUIC, TCP] {
        let (a, b) = pair(listen).await;
        let mut packets = serve(&b, open_gate());
        for round in 0..20 {
            // Each round fits the smallest window, so nothing waits long enough to be dropped.
            let sent = [1, 9000, 9000, 9000, 2, 65_495, 3].map(|length| tcp(1, &vec![round; length]));
            for packet in &sent {
                a.net.send_packet(site(2), packet.clone()).unwrap();
            }
            for packet in sent {
                assert!(soon(packets.recv()).await == Some(packet), "round {round} over {listen}");
            }
        }
        assert!(a.net.send_packet(site(3), tcp(1, &[])).is_err(), "no member");
    }
}

/// Passes one TCP connection on to `to`. Returns its own address, and the count of the bytes that it has passed on.
async fn counting_proxy(to: &Multiaddr) -> (Multiaddr, Arc<AtomicUsize>) {
    let Some(Tcp(port)) = to.iter().nth(1) else { panic!("{to} is not for TCP") };
    let (listener, count) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(AtomicUsize::new(0)));
    let address = to.replace(1, |_| Some(Tcp(listener.local_addr().unwrap().port()))).unwrap();
    let counted = Arc::clone(&count);
    tokio::spawn(async move {
        let note = |bytes: &[u8]| _ = counted.fetch_add(bytes.len(), Ordering::Relaxed);
        let mut near = InspectReader::new(listener.accept().await.unwrap().0, note);
        drop(copy_bidirectional(&mut near, &mut TcpStream::connect(("127.0.0.1", port)).await.unwrap()).await);
    });
    (address, count)
}

#[tokio::test]
async fn packets_leave_a_tcp_connection_once_quic_gets_through() {
    let listen = [TCP, QUIC].map(|address| address.parse().unwrap()).into();
    let (mut a, b) = (Site::hidden(1), Site::with(NetConfig { listen, ..config(2, MESH, None) }).await);
    let listening = soon(b.net.listening().wait_for(|all| all.len() == 2)).await.unwrap().clone();
    let (over_quic, over_tcp): (Vec<_>, Vec<_>) =
        listening.into_iter().partition(|address| quic::socket_address(address).is_some());
    let (proxy, passed) = counting_proxy(&over_tcp[0]).await;
    let dialler = a.as_member();
    let members =
        |addresses| MemberSet::from([dialler.clone(), (site(2), MemberInfo { addresses, ..b.as_member().1 })]);
    b.net.admit(members(Vec::new()));
    a.net.admit(members(vec![proxy.clone()]));
    a.connected(site(2)).await;
    let mut packets = serve(&b, open_gate());
    let mut arrives_over_tcp = async || {
        let before = passed.load(Ordering::Relaxed);
        a.net.send_packet(site(2), tcp(1, LARGE)).unwrap();
        // The packet that is under way at the change may be lost.
        let arrived = tokio::time::timeout(std::time::Duration::from_secs(5), packets.recv()).await;
        arrived.ok().map(|_| passed.load(Ordering::Relaxed) - before > LARGE.len())
    };
    soon(async { while arrives_over_tcp().await != Some(true) {} }).await;

    a.net.admit(members([vec![proxy], over_quic].concat()));
    soon(async { while arrives_over_tcp().await != Some(false) {} }).await;
    for _ in 0..20 {
        assert_ne!(arrives_over_tcp().await, Some(true));
    }
}

#[tokio::test]
async fn a_small_flow_overtakes_a_bulk_flow_that_is_stuck() {
    let ((a, b), gate) = (pair(QUIC).await, Arc::new(Semaphore::new(0)));
    let mut packets = serve(&b, Arc::clone(&gate));
    for _ in 0..50 {
        a.net.send_packet(site(2), tcp(1, LARGE)).unwrap();
    }
    // More than the express lane holds without acknowledgements.
    for _ in 0..300 {
        a.net.send_packet(site(2), tcp(2, &[1; 500])).unwrap();
        assert_eq!(soon(packets.recv()).await, Some(tcp(2, &[1; 500])));
    }
    gate.add_permits(1);
    assert!(soon(packets.recv()).await == Some(tcp(1, LARGE)));
}

#[tokio::test]
async fn a_site_of_the_last_release_gets_segments_and_its_packets_are_taken() {
    let (a, old) = pair(QUIC).await;
    let (heard, mut segments) = mpsc::unbounded_channel();
    old.net.serve(Protocol::Packet, move |_, mut stream| {
        let heard = heard.clone();
        async move {
            greet(&mut stream).await.unwrap();
            let mut frames = FramedRead::new(stream, framing(IP_BYTES_MAX));
            while let Some(Ok(frame)) = frames.next().await {
                drop(heard.send(frame.to_vec()));
            }
        }
    });
    let sent = [tcp(1, b"first"), tcp(1, LARGE), tcp(1, b"last")];
    for packet in &sent {
        a.net.send_packet(site(2), packet.clone()).unwrap();
    }
    for segment in sent.iter().flat_map(Packet::segments) {
        assert_eq!(soon(segments.recv()).await, Some(segment.to_vec()));
    }

    let mut packets = serve(&a, open_gate());
    let mut stream = old.net.open(site(1), Protocol::Packet).await.unwrap();
    stream.write_all(&[0, 0, 0, 3, 1, 2, 3]).await.unwrap();
    assert_eq!(soon(packets.recv()).await, Some(Packet::from(vec![1, 2, 3])));
}

#[tokio::test]
async fn a_packet_waits_for_a_site_that_is_still_starting() {
    let (a, b) = pair(QUIC).await;
    a.net.send_packet(site(2), tcp(1, b"early")).unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    let mut packets = serve(&b, open_gate());
    assert_eq!(soon(packets.recv()).await, Some(tcp(1, b"early")));
}

#[tokio::test]
async fn a_site_that_starts_to_serve_just_after_a_refusal_is_not_taken_for_the_last_release() {
    let ((a, b), (opened, mut streams)) = (pair(QUIC).await, mpsc::unbounded_channel());
    let starting = b.net.clone();
    b.net.serve(Protocol::Packet, move |_, mut plain| {
        let opened = opened.clone();
        starting.serve_version(WHOLE, move |_, whole| {
            drop(opened.send(whole));
            async {}
        });
        async move {
            greet(&mut plain).await.unwrap();
            std::future::pending::<()>().await;
        }
    });
    a.net.send_packet(site(2), tcp(1, b"early")).unwrap();
    assert!(soon(streams.recv()).await.is_some());
}

#[tokio::test]
async fn a_frame_with_a_bad_virtio_header_or_none_is_refused() {
    let (a, mut b) = pair(QUIC).await;
    let mut packets = serve(&b, open_gate());
    let mut wrong = [&[0; MARK_BYTES][..], tcp(1, b"data").with_header()].concat();
    // The checksum's offset now names the destination port.
    wrong[MARK_BYTES + 8] = 2;
    for frame in [&wrong[..], &wrong[..MARK_BYTES + 3], &wrong[..3]] {
        let mut stream = a.net.0.links.open(site(2), WHOLE).await.unwrap();
        let head = [Lane::Express as u8, 0, 0, 0, u8::try_from(frame.len()).unwrap()];
        stream.write_all(&[&head[..], frame].concat()).await.unwrap();
        assert_eq!(b.refused().await, (Some(site(1)), Refusal::Malformed));
    }
    assert!(packets.try_recv().is_err());
}
