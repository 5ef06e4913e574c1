//! The holder's messages have the bytes that every release sends: a holder outlives the site that started it.

use prost::Message;

use super::{Call, DumpCall, Operation, Phase, Program, Reply};

fn calls() -> [Call; 7] {
    let program = Program { path: "/usr/sbin/criu".into(), namespaces: vec!["/proc/7/ns/net".into()] };
    let dump = DumpCall {
        pid: 7,
        images: "/images".into(),
        work: "/work".into(),
        lazy: true,
        external: vec!["net[1]:net".into()],
        ghost_limit: 1 << 20,
        skipped: vec!["/proc/kcore".into()],
    };
    [
        Operation::Prepare(program),
        Operation::Ready(dump),
        Operation::Status(()),
        Operation::Commit(()),
        Operation::Abort(()),
        Operation::Quit(()),
        Operation::Hold(()),
    ]
    .map(|operation| Call { within_ms: 5000, operation: Some(operation) })
}

fn replies() -> [Reply; 5] {
    let reply =
        |phase: Phase| Reply { phase: phase.into(), pids: vec![7, 8], criu_lives: true, failure: "cause".into() };
    [Phase::Idle, Phase::Held, Phase::Killed, Phase::Committed, Phase::Aborted].map(reply)
}

/// Encodes the sample calls and then the sample replies, each with a length prefix.
fn written() -> Vec<u8> {
    let calls = calls().map(|call| call.encode_length_delimited_to_vec());
    [calls.concat(), replies().map(|reply| reply.encode_length_delimited_to_vec()).concat()].concat()
}

#[test]
fn released_holder_messages_are_read_and_written_the_same() {
    let released = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/released/v1/wire/holder.bin"));
    let mut stream = released.as_slice();
    for call in calls() {
        assert_eq!(Call::decode_length_delimited(&mut stream), Ok(call));
    }
    for reply in replies() {
        assert_eq!(Reply::decode_length_delimited(&mut stream), Ok(reply));
    }
    assert_eq!(written(), released);
}
