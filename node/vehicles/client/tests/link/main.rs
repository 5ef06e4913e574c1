//! The client and the sites' gateways, in one process on loopback.

mod harness;
mod recovery;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use godwit_access::channel::Received;
use godwit_access::directory::{BadDirectory, Directory, Proof};
use godwit_access::gateway::Refusal;
use godwit_access::message::{Downlink, NOT_ENROLLED, Uplink};
use godwit_client::forward::{self, Device};
use godwit_client::tun::Tun;
use godwit_ledger::state::State;
use godwit_ledger::testing::{Mesh, client_key, container, member, site};
use godwit_protocol::bounded::List;
use godwit_protocol::record::client::ClientChange;
use godwit_protocol::record::membership::{Change, Role};
use godwit_protocol::report::Report;
use godwit_protocol::site::Input;
use godwit_protocol::vehicle::{Attachment, Position};
use godwit_protocol::{Dbm, Signed, Time};
use godwit_signals::Sample;
use quinn::ConnectionError;
use smoltcp::iface::{Config, Interface, SocketSet};
use smoltcp::socket::tcp::{Socket, SocketBuffer};
use smoltcp::time::Instant;
use smoltcp::wire::{HardwareAddress, IpCidr};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use harness::*;

/// Sends ten packets each way, of all sizes.
async fn send_both_ways(sites: &Sites, client: &godwit_client::Client, first: u8) {
    for (mark, length) in (first..).zip([40, 1400, 1500, 100, 1200, 1500, 64, 1300, 1450, 29]) {
        client.packets.outgoing.send(packet(VEHICLE, CONTAINER, length, mark)).await.unwrap();
        sites.reply(&packet(CONTAINER, VEHICLE, length, mark));
    }
}

async fn receive_both_ways(sites: &mut Sites, client: &mut godwit_client::Client, first: u8) {
    let (mut up, mut down): (BTreeSet<u8>, BTreeSet<u8>) =
        ((first..first + 10).collect(), (first..first + 10).collect());
    while !up.is_empty() {
        up.remove(soon(sites.arrived.recv()).await.unwrap().last().unwrap());
    }
    while !down.is_empty() {
        down.remove(soon(client.packets.incoming.recv()).await.unwrap().last().unwrap());
    }
}

#[tokio::test]
async fn packets_sent_in_a_radio_gap_arrive_after_a_new_address_and_after_a_handover() {
    let (mut sites, dir) = (Sites::start().await, tempfile::tempdir().unwrap());
    let mut client = sites.client(dir.path(), true);
    enter(&mut client, 2).await;
    enter(&mut client, 1).await;
    for (address, cell) in [(1, 1), (2, 2), (3, 1)] {
        sites.radio.send_replace(None);
        send_both_ways(&sites, &client, address * 10).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        sites.radio.send_replace(Some(address.into()));
        if address == 1 {
            client.network_changed.notify_one();
        }
        enter(&mut client, cell).await;
        receive_both_ways(&mut sites, &mut client, address * 10).await;
    }
    let status = client.status.borrow();
    assert_eq!((status.address, status.containers.len()), (Some(VEHICLE), 1));
    assert_eq!((status.containers[0].address, status.containers[0].site.as_str()), (CONTAINER, "site-0"));
}

#[tokio::test]
async fn the_status_shows_a_container_as_stopped_while_it_is() {
    let (sites, dir) = (Sites::start().await, tempfile::tempdir().unwrap());
    let mut client = sites.client(dir.path(), true);
    enter(&mut client, 1).await;
    for (is_stopped, end) in [(false, "at site-0\n"), (true, "at site-0 (stopped)\n"), (false, "at site-0\n")] {
        sites.is_stopped.store(is_stopped, Ordering::Relaxed);
        soon(client.status.wait_for(|status| status.to_string().ends_with(end))).await.unwrap();
    }
}

#[tokio::test]
async fn the_time_and_the_stopped_containers_precede_a_pong() {
    let sites = Sites::start().await;
    sites.is_stopped.store(true, Ordering::Relaxed);
    sites.time.store(1, Ordering::Relaxed);
    let mut channel = sites.connect(&client_key(0)).await;
    channel.send_message(&Uplink::Ping(7));
    let (mut times, mut stopped) = (0, 0);
    loop {
        let datagram = soon(channel.connection().read_datagram()).await.unwrap();
        match channel.receive(datagram) {
            Received::Message(Downlink::Pong { echo: 7, .. }) => break,
            Received::Message(Downlink::MeshTime { echo: 7, .. }) => times += 1,
            Received::Message(Downlink::Stopped(its)) if its.echo == 7 => stopped += 1,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!((times, stopped), (1, 1));
}

#[tokio::test]
async fn a_client_dates_its_reports_and_fixes_by_the_time_of_its_site() {
    let (mut sites, dir) = (Sites::start().await, tempfile::tempdir().unwrap());
    let mut client = sites.client(dir.path(), true);
    enter(&mut client, 1).await;
    // Far behind this machine's clock, and then far ahead.
    for time in [1_000_000_000_000_u64, 9_000_000_000_000] {
        sites.time.store(time, Ordering::Relaxed);
        let is_right = |at: Time| at.0.abs_diff(time) < 120_000;
        let has_both = |seen: &Seen| {
            let inputs = || seen.inputs.iter().map(|(_, input)| input);
            inputs().any(|input| matches!(input, Input::Report(report) if is_right(report.body.at)))
                && inputs().any(|input| matches!(input, Input::Fix(fix) if is_right(fix.body.at)))
        };
        soon(async {
            while !has_both(&sites.seen.borrow_and_update()) {
                let signals = Some(vec![("cell-1".to_owned(), Dbm(-70))]);
                client
                    .samples
                    .send(Sample { signals, serving: None, position: Some(Position { lat_e7: 1, lon_e7: 2 }) })
                    .await
                    .unwrap();
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        })
        .await;
    }
}

#[tokio::test]
async fn the_link_outlives_a_lost_site_a_loss_of_coverage_and_a_restart() {
    let (mut sites, dir) = (Sites::start().await, tempfile::tempdir().unwrap());
    let mut client = sites.client(dir.path(), true);
    enter(&mut client, 1).await;
    // The radio goes on naming the lost site.
    sites.listeners.remove(&1);
    let is_served = |status: &godwit_client::status::Status| status.serving.as_deref() == Some("site-2");
    soon(client.status.wait_for(is_served)).await.unwrap();

    sites.radio.send_replace(None);
    soon(client.status.wait_for(|status| status.serving.is_none())).await.unwrap();
    sites.radio.send_replace(Some(1));
    soon(client.status.wait_for(is_served)).await.unwrap();
    send_both_ways(&sites, &client, 10).await;
    receive_both_ways(&mut sites, &mut client, 10).await;

    // Only the saved directory has the address of site 2.
    drop(client);
    let mut client = sites.client(dir.path(), false);
    soon(client.status.wait_for(is_served)).await.unwrap();
    send_both_ways(&sites, &client, 20).await;
    receive_both_ways(&mut sites, &mut client, 20).await;
    assert_eq!(sites.seen.borrow().refusals.get(&Refusal::Replayed), None);
}

#[tokio::test]
async fn the_strongest_site_serves_and_the_owner_learns_attachment_and_position() {
    let (mut sites, dir) = (Sites::start().await, tempfile::tempdir().unwrap());
    let mut client = sites.client(dir.path(), true);
    enter(&mut client, 1).await;
    let signals = [("Site-1", -90), ("cell-2", -60), ("unknown", -40)].map(|(name, dbm)| (name.to_owned(), Dbm(dbm)));
    let position = Position { lat_e7: 1, lon_e7: 2 };
    client
        .samples
        .send(Sample { signals: Some(signals.into()), serving: None, position: Some(position) })
        .await
        .unwrap();
    type Check<'a> = &'a dyn Fn(&(godwit_protocol::SiteId, Input)) -> bool;
    let expected: [Check<'_>; 3] = [
        &|seen| matches!(seen, (at, Input::Attached(new)) if *at == site(0) && new.body.site == site(2)),
        &|seen| matches!(seen, (at, Input::Fix(fix)) if *at == site(0) && fix.body.position == position),
        &|seen| matches!(seen, (_, Input::Report(report)) if report.body.signal(&site(2)) == Some(Dbm(-60))),
    ];
    for is_expected in expected {
        soon(sites.seen.wait_for(|seen| seen.inputs.iter().any(is_expected))).await.unwrap();
    }
}

#[tokio::test]
async fn only_an_enrolled_client_is_admitted_and_only_while_it_is_enrolled() {
    let mut sites = Sites::start().await;
    let is_refusal =
        |error| matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == NOT_ENROLLED.into());
    assert!(is_refusal(soon(sites.connect(&client_key(7)).await.connection().closed()).await));
    sites.refusals(Refusal::Unenrolled, 1).await;

    let mut channel = sites.connect(&client_key(1)).await;
    channel.send_packet(packet(OTHER_VEHICLE, CONTAINER, 40, 1));
    soon(sites.arrived.recv()).await.unwrap();
    sites.mesh.say(0, change(ClientChange::Unenroll { client: id(1) }));
    sites.follow();
    assert!(is_refusal(soon(channel.connection().closed()).await));
}

#[tokio::test]
async fn packets_pass_only_between_a_clients_own_address_and_containers_that_name_it() {
    let mut sites = Sites::start().await;
    let mut channel = sites.connect(&client_key(0)).await;
    channel.send_packet(packet(OTHER_VEHICLE, CONTAINER, 40, 1));
    channel.send_packet(packet(VEHICLE, STRANGER, 40, 2));
    channel.send_packet(packet(VEHICLE, OTHER_VEHICLE, 40, 3));
    channel.send_packet(packet(VEHICLE, CONTAINER, 22, 4));
    channel.send_packet(packet(VEHICLE, CONTAINER, 40, 5));
    assert_eq!(soon(sites.arrived.recv()).await.unwrap().last(), Some(&5));
    sites.reply(&packet(STRANGER, VEHICLE, 40, 6));
    let counted = [(Refusal::Malformed, 1), (Refusal::Spoofed, 1), (Refusal::Unbound, 3)];
    assert_eq!(sites.seen.borrow().refusals, counted.into());

    for (number, clients) in [(1, vec![]), (2, vec![id(0)])] {
        sites.mesh.say(0, change(ClientChange::Bind { container: container(number), clients: List::first(clients) }));
    }
    sites.follow();
    channel.send_packet(packet(VEHICLE, CONTAINER, 40, 7));
    channel.send_packet(packet(VEHICLE, STRANGER, 40, 8));
    assert_eq!(soon(sites.arrived.recv()).await.unwrap().last(), Some(&8));
}

#[tokio::test]
async fn forged_replayed_and_flooding_messages_are_refused_and_harm_no_other_client() {
    let (mut sites, dir) = (Sites::start().await, tempfile::tempdir().unwrap());
    let (channel, mesh) = (sites.connect(&client_key(1)).await, sites.mesh.state.mesh());
    let attach = |client, sequence| {
        let attachment = Attachment { sequence, at: Time(0), site: site(1) };
        Signed::sign(&mesh, &client_key(client), attachment).unwrap().into_signed()
    };
    let report = |sequence| {
        let report = Report { sequence, at: Time(0), signals: List::default() };
        Uplink::Report(Signed::sign(&mesh, &client_key(1), report).unwrap().into_signed())
    };
    let altered = Signed { body: attach(1, 9).body, ..attach(1, 1) };
    for attachment in [attach(0, u64::MAX), altered, attach(1, 2), attach(1, 1)] {
        channel.send_message(&Uplink::Attach { attachment, round: 1 });
    }
    [5, 5].iter().for_each(|sequence| channel.send_message(&report(*sequence)));
    sites.refusals(Refusal::Replayed, 2).await;
    assert_eq!(sites.seen.borrow().refusals, [(Refusal::Forged, 2), (Refusal::Replayed, 2)].into());

    (10..1000).for_each(|sequence| channel.send_message(&report(sequence)));
    sites.refusals(Refusal::Flooding, 1).await;
    let mut client = sites.client(dir.path(), true);
    enter(&mut client, 1).await;
    send_both_ways(&sites, &client, 10).await;
    receive_both_ways(&mut sites, &mut client, 10).await;
}

#[test]
fn a_member_counts_only_by_certified_state_and_no_site_takes_a_client_back() {
    let mut mesh = ledger();
    let genesis = genesis(&mesh);
    let response = |mesh: &Mesh, proof| Directory::new(mesh.state.clone(), Some(proof)).response(0).unwrap();
    let (founding, older) = (Directory::new(State::founded(&genesis), None), response(&mesh, proof(&mesh)));
    let before = founding.updated(&genesis, &founding.response(0).unwrap()).unwrap().updated(&genesis, &older).unwrap();
    mesh.say(0, mesh.membership(0, Change::Put(member(9, Role::Member)), &[0, 1, 2]));

    for signers in [&[0, 1][..], &[0, 4, 9]] {
        let forged = Proof { certificate: mesh.certify(&mesh.chain.last().unwrap().block, signers), ..proof(&mesh) };
        assert!(matches!(before.updated(&genesis, &response(&mesh, forged)), Err(BadDirectory::Undecided(_))));
    }
    let newer = response(&mesh, proof(&mesh));
    let mut altered = newer.clone();
    let name = altered.windows(6).rposition(|bytes| bytes == b"site-9").unwrap();
    altered[name] = b'S';
    assert!(matches!(before.updated(&genesis, &altered), Err(BadDirectory::Snapshot(_))));

    let after = before.updated(&genesis, &newer).unwrap().updated(&genesis, &older).unwrap();
    assert_eq!([before, after].map(|known| known.state().member(&site(9)).is_some()), [false, true]);
}

/// Runs a container that echoes one TCP connection on port 80.
async fn echo(sites: &mut Sites) {
    let (replies, mut sent) = tokio::sync::mpsc::channel(1024);
    let (mut device, mut sockets) = (Device::new(replies), SocketSet::new(Vec::new()));
    let mut interface = Interface::new(Config::new(HardwareAddress::Ip), &mut device, Instant::now());
    interface.update_ip_addrs(|addresses| addresses.extend([IpCidr::new(CONTAINER.into(), 16)]));
    let handle = sockets.add(Socket::new(SocketBuffer::new(vec![0; 32_768]), SocketBuffer::new(vec![0; 32_768])));
    sockets.get_mut::<Socket<'_>>(handle).listen(80).unwrap();
    loop {
        if let Ok(packet) = tokio::time::timeout(Duration::from_millis(5), sites.arrived.recv()).await {
            device.received.extend(packet);
        }
        interface.poll(Instant::now(), &mut device, &mut sockets);
        let socket = sockets.get_mut::<Socket<'_>>(handle);
        let mut bytes = vec![0; socket.send_capacity() - socket.send_queue()];
        match socket.recv_slice(&mut bytes) {
            Ok(length) => assert_eq!(socket.send_slice(&bytes[..length]), Ok(length)),
            Err(smoltcp::socket::tcp::RecvError::Finished) => socket.close(),
            Err(_) => {}
        }
        std::iter::from_fn(|| sent.try_recv().ok()).for_each(|packet| sites.reply(&packet));
    }
}

#[tokio::test]
async fn a_forwarded_connection_outlives_handovers_and_closes_in_order() {
    let (mut sites, dir) = (Sites::start().await, tempfile::tempdir().unwrap());
    let godwit_client::Client { packets, samples, mut status, .. } = sites.client(dir.path(), true);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, radio) = (listener.local_addr().unwrap(), sites.radio.clone());
    tokio::spawn(forward::run(vec![(listener, "1:counter:80".parse().unwrap())], packets, status.clone()));
    let application = async {
        let mut stream = TcpStream::connect(address).await.unwrap();
        for (number, cell) in [(1, 1), (2, 2), (3, 1)] {
            let (request, mut reply): (Vec<u8>, _) = ((0..=250).cycle().take(200_000).collect(), vec![0; 200_000]);
            let (mut reader, mut writer) = stream.split();
            let handover = async {
                radio.send_replace(Some(number));
                samples.send(Sample { serving: Some(format!("cell-{cell}")), ..Sample::default() }).await.unwrap();
                status.wait_for(|status| status.serving == Some(format!("site-{cell}"))).await.unwrap();
            };
            let (written, read, ()) = tokio::join!(writer.write_all(&request), reader.read_exact(&mut reply), handover);
            assert!(written.is_ok() && read.is_ok() && reply == request);
        }
        stream.shutdown().await.unwrap();
        assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    };
    tokio::select! {
        () = soon(application) => {}
        () = echo(&mut sites) => {}
    }
}

#[tokio::test]
async fn a_connection_through_the_tun_device_outlives_a_restart_of_the_client() {
    // The runtime has only this thread.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("this test needs root");
    assert!(std::process::Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    let (mut sites, dir) = (Sites::start().await, tempfile::tempdir().unwrap());
    let config = sites.config(dir.path(), true);
    let application = async {
        let mut stream = None;
        for _ in ["started", "restarted"] {
            let mut client = godwit_client::Client::start(config.clone()).unwrap();
            godwit_client::netlink::watch(client.network_changed.clone()).unwrap();
            let tun = tokio::spawn(Tun::open("godwit-test").unwrap().run(client.packets, client.status.clone(), 16));
            client.status.wait_for(|status| status.serving.is_some()).await.unwrap();
            while stream.is_none() {
                // There is no route until the device has its address.
                tokio::time::sleep(Duration::from_millis(10)).await;
                stream = TcpStream::connect((CONTAINER, 80)).await.ok();
            }
            let (stream, mut reply) = (stream.as_mut().unwrap(), [0; 20_000]);
            stream.write_all(&[7; 20_000]).await.unwrap();
            stream.read_exact(&mut reply).await.unwrap();
            assert_eq!((reply, stream.local_addr().unwrap().ip()), ([7; 20_000], VEHICLE.into()));
            tun.abort();
            assert!(tun.await.unwrap_err().is_cancelled());
            stream.write_all(&[7]).await.unwrap();
        }
    };
    tokio::select! {
        () = soon(application) => {}
        () = echo(&mut sites) => {}
    }
}
