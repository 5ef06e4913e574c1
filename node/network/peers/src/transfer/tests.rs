//! Transfers between two endpoints on loopback, and between two sessions whose streams are cut.

use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::testing::{QUIC, Site, TCP, admit_each_other, pair, site, soon};

/// Random bytes and text, by turns.
fn data(bytes: usize) -> Vec<u8> {
    let mut data = b"godwit ".repeat(bytes / 7);
    data.chunks_mut(1 << 20).step_by(2).for_each(rand::fill);
    data
}

async fn echo(transfer: Transfer) {
    let (mut read, mut write) = tokio::io::split(transfer);
    let _ = tokio::io::copy(&mut read, &mut write).await;
}

/// Sends data while it reads the answer to its end.
async fn exchange(transfer: Transfer, data: &[u8]) -> Vec<u8> {
    let ((mut read, mut write), mut answer) = (tokio::io::split(transfer), Vec::new());
    let send = async { write.write_all(data).await.and(write.shutdown().await) };
    let _ = soon(async { tokio::join!(send, read.read_to_end(&mut answer)) }).await;
    answer
}

#[tokio::test]
async fn data_arrives_whole_in_both_directions() {
    for transport in [TCP, QUIC] {
        let ((a, b), data) = (pair(transport).await, data(20 << 20));
        b.net.serve_transfers(Protocol::Pages, |_, transfer| echo(transfer));
        let transfer = a.net.open_transfer(site(2), Protocol::Pages, OnCut::End).await.unwrap();
        assert!(exchange(transfer, &data).await == data);
    }
}

#[tokio::test]
async fn an_end_that_writes_before_it_reads_gets_its_acknowledgements() {
    let ((a, b), sent) = (pair(TCP).await, data(4 << 20));
    let first = Arc::new(data(24 << 20));
    let expected = [&first[..], &sent].concat();
    b.net.serve_transfers(Protocol::Pages, move |_, mut transfer| {
        let first = Arc::clone(&first);
        async move {
            transfer.write_all(&first).await.unwrap();
            echo(transfer).await;
        }
    });
    let transfer = a.net.open_transfer(site(2), Protocol::Pages, OnCut::End).await.unwrap();
    assert!(exchange(transfer, &sent).await == expected);
}

/// Ends the connection between two sites, and has them connect again.
async fn cut(a: &mut Site, b: &Site) {
    a.net.admit([a.as_member()].into());
    a.until(|event| matches!(event, crate::NetEvent::Disconnected(_)).then_some(())).await;
    admit_each_other(&[a, b]);
}

#[tokio::test]
async fn a_transfer_outlasts_its_connection_if_it_was_opened_so() {
    for (transport, on_cut) in [(TCP, OnCut::Resume), (QUIC, OnCut::Resume), (QUIC, OnCut::End)] {
        let ((mut a, b), data) = (pair(transport).await, data(8 << 20));
        b.net.serve_transfers(Protocol::Pages, |_, transfer| echo(transfer));
        let mut transfer = a.net.open_transfer(site(2), Protocol::Pages, on_cut).await.unwrap();
        soon(transfer.write_all(&data[..1 << 19])).await.unwrap();
        assert_eq!(soon(transfer.read_u8()).await.unwrap(), data[0]);
        cut(&mut a, &b).await;
        let rest = exchange(transfer, &data[1 << 19..]).await;
        assert!(data[1..].starts_with(&rest));
        assert_eq!(rest.len() == data.len() - 1, on_cut == OnCut::Resume, "{transport}");
    }
}

#[tokio::test]
async fn no_cut_loses_or_repeats_a_byte() {
    let data = data(6 << 20);
    let [(mut near, user), (mut far, server)] = [1, 2].map(|n| Session::new(site(n), Arc::default()).unwrap());
    let streams = async {
        for cuts in 0.. {
            let ((one, mut one_far), (other, mut other_far)) = (tokio::io::duplex(1 << 16), tokio::io::duplex(1 << 16));
            let cable = async move {
                let ((one_read, mut one_write), (other_read, mut other_write)) =
                    (tokio::io::split(&mut one_far), tokio::io::split(&mut other_far));
                let [there, back] = [(); 2].map(|()| rand::random_range(1..600_000));
                let (mut one_read, mut other_read) = (one_read.take(there), other_read.take(back));
                tokio::select! {
                    _ = tokio::io::copy(&mut one_read, &mut other_write) => {}
                    _ = tokio::io::copy(&mut other_read, &mut one_write) => {}
                }
            };
            if let (Ended::Closed, ..) = tokio::join!(near.run(one), far.run(other), cable) {
                near.finish().await;
                return cuts;
            }
        }
        unreachable!()
    };
    let (answer, (), cuts) = tokio::join!(exchange(user, &data), echo(server), streams);
    assert!(answer == data && cuts > 5, "{} bytes after {cuts} cuts", answer.len());
}

#[tokio::test]
async fn a_transfer_that_the_other_end_has_forgotten_ends() {
    let (a, b) = pair(QUIC).await;
    b.net.serve_transfers(Protocol::Pages, |_, transfer| echo(transfer));
    let wire = soon(a.net.0.transfers.reopen(&a.net.0.links, site(2), Protocol::Pages, 7)).await.unwrap();
    let (mut session, _user) = Session::new(site(2), Arc::default()).unwrap();
    assert!(matches!(soon(session.run(wire)).await, Ended::Closed));
}

#[tokio::test]
async fn an_end_that_is_dropped_ends_the_other() {
    let (a, b) = pair(QUIC).await;
    b.net.serve_transfers(Protocol::Pages, |_, mut transfer| async move { transfer.write_all(b"no").await.unwrap() });
    let mut transfer = a.net.open_transfer(site(2), Protocol::Pages, OnCut::Resume).await.unwrap();
    let mut answer = Vec::new();
    soon(transfer.read_to_end(&mut answer)).await.unwrap();
    assert_eq!(answer, b"no");
    soon(async { while transfer.write_all(&[0; 4096]).await.is_ok() {} }).await;
}

#[tokio::test]
async fn the_limit_of_either_site_holds_for_all_transfers_and_a_probe_measures_it() {
    const RATE: u64 = 1 << 20;
    for limited in 0..2 {
        let ((a, b), began) = (pair(QUIC).await, Instant::now());
        [&a, &b][limited].net.limit_transfers(NonZeroU64::new(RATE));
        assert!(soon(a.net.probe_link(site(2))).await.unwrap());
        assert!((1..RATE * 5 / 4).contains(&a.net.take_link_rates()[&site(2)]));
        b.net.serve_transfers(Protocol::Pages, |_, transfer| echo(transfer));
        let (data, probed) = (data(1 << 19), began.elapsed());
        let one =
            async || exchange(a.net.open_transfer(site(2), Protocol::Pages, OnCut::End).await.unwrap(), &data).await;
        assert!(tokio::join!(one(), one()) == (data.clone(), data.clone()));
        assert!(began.elapsed() - probed > Duration::from_millis(900));
    }
}
