//! The commands between sites have the bytes that 0.4.0 sends: operations, frames, inputs and answers.

use std::fmt::Debug;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::revision::{ImageChoice, TrialOptions};
use godwit_api::operation::{ImageAction, Intent, RevisionOrder, Serve, VolumeScope};
use godwit_api::view::{
    Base64, CheckView, Deploy, Exec, ExecInput, ExecOutput, FileAction, LogLine, OnSiteLoss, Revised, SiteImages,
    SpecView, Stream, TerminalSize, Updated, UsagePoint, UsageView,
};
use godwit_containers::Spec;
use godwit_daemon_core::lifecycle::pod::PodReport;
use godwit_daemon_core::remote::wire::*;
use godwit_ledger::testing::{Mesh, container, key, register, site};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::operator::Mandate;
use godwit_protocol::{
    ClientId, ContainerId, Hash, ImageId, MeshId, Message, Millis, OfferId, ProfileId, Signed, Time, encode,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::reads::Reception;
use crate::revisions::Prepared;
use crate::services::Services;

const MESH: MeshId = MeshId([0xee; 32]);
const NONCE: Hash = Hash([0x0c; 32]);
const IMAGE: ImageId = ImageId([0x1a; 32]);
const SIZE: TerminalSize = TerminalSize { rows: 24, columns: 80 };

fn released(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/../../../tests/released/v3/wire/remote/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn released_lines(name: &str) -> Vec<String> {
    String::from_utf8(released(name)).unwrap().lines().map(str::to_owned).collect()
}

fn deploy() -> Deploy {
    serde_json::from_value(json!({
        "image": "app:1", "name": "web", "cpu_m": 500, "memory_bytes": 1024, "reservation": { "cpu_m": 100 }, "gpu": 1,
        "ports": [{ "host": 8080, "container": 80 }], "volumes": ["/data"], "env": ["A=1"], "command": ["serve"],
        "max_delay_ms": 100, "tenant": "acme", "constraints": { "sites": ["faro"] }, "hostname": "web-1",
        "options": { "user": "web" }, "multiline_env": ["B=1\n2"], "project": "shop", "on_site_loss": "resume",
    }))
    .unwrap()
}

fn line() -> LogLine {
    LogLine { stream: Stream::Stderr, line: "one".to_owned() }
}

fn cursor() -> Cursor {
    let mut cursor = Cursor::default();
    cursor.advance(&line());
    cursor
}

fn orders() -> [RevisionOrder; 3] {
    let mut mesh = Mesh::new();
    mesh.say(0, Message::Register(register(1)));
    let revision = mesh.state.next_revision(&container(1), Time(9)).unwrap();
    let signed = Signed::sign(&MESH, &key(0), revision).unwrap().into_signed();
    let trial =
        TrialOptions { start: true, job: false, start_first: false, roll_back: false, timeout: Some(Millis(5000)) };
    let order = |image, offered, signed| RevisionOrder { deploy: deploy(), base: 1, image, offered, trial, signed };
    [
        order(ImageChoice::Present, None, None),
        order(ImageChoice::Named, Some((IMAGE, Text::clipped("x86_64"))), None),
        order(ImageChoice::Exact(IMAGE), None, Some(signed)),
    ]
}

fn operations() -> Vec<Operation> {
    let (client, tenant, after) = (ClientId([0xc7; 32]), Some(Text::clipped("acme")), Some((site(1), cursor())));
    let of = || VolumeScope { tenant: tenant.clone(), scope: Hash([0x5c; 32]) };
    let exec = Exec {
        command: List::first(["ls".to_owned()]),
        env: List::first(["A=1".to_owned()]),
        user: Some(Text::clipped("web")),
        workdir: Some(Text::clipped("/srv")),
        stdin: true,
        terminal: Some(SIZE),
    };
    let serve = |intent| {
        let (profile, workload) = (ProfileId([0x9f; 32]), Some(Text::clipped("small")));
        Operation::Serve(Serve { profile, workload, deadline: Millis(200), round_trip: Millis(10), intent })
    };
    let write = FileAction::Write { path: "/data".to_owned(), name: Some("copy".to_owned()), keep_owners: true };
    let mut all = vec![
        Operation::Start,
        Operation::Stop,
        Operation::Remove { force: true },
        Operation::Migrate { prefer: None, force: false },
        Operation::Migrate { prefer: Some(site(1)), force: true },
        Operation::Bind { add: List::first([client]), remove: List::first([ClientId([0xc8; 32])]) },
        Operation::Stats,
        Operation::Logs { tail: Some(10) },
        Operation::Follow { tail: None, after: after.clone() },
        Operation::Exec(Box::new(exec)),
        Operation::Deploy { deploy: Box::new(deploy()), image: Some((IMAGE, Text::clipped("x86_64"))) },
        Operation::Drain { on: true },
        Operation::Usage(container(1)),
        Operation::Resolve(Text::clipped("app:1")),
        serve(Intent::Reuse),
        serve(Intent::Start),
        serve(Intent::Displace(container(1))),
        Operation::Check { inventory: true },
        Operation::Inspect,
        Operation::Volumes(of()),
        Operation::RemoveVolume(of(), "data".to_owned()),
        Operation::Protect { on_site_loss: Some(OnSiteLoss::Wait), every: None },
        Operation::Protect { on_site_loss: Some(OnSiteLoss::Restart), every: Some(Millis(30_000)) },
        Operation::Admit(Box::new(deploy())),
        Operation::Mandate,
        Operation::Copy(None, FileAction::Read { path: "/data".to_owned() }),
        Operation::Copy(None, write),
        Operation::Copy(Some("web+conf".to_owned()), FileAction::Compare),
        Operation::CopyKept(of(), "web+conf".to_owned(), FileAction::Fill),
        Operation::CopyKept(of(), "data".to_owned(), FileAction::Import { replace: true }),
        Operation::Images(tenant.clone(), ImageAction::List),
        Operation::Images(None, ImageAction::Remove { image: "app:1".to_owned(), dry_run: true }),
        Operation::Images(None, ImageAction::Prune { uploads: true, dry_run: false }),
        Operation::Vehicle(client),
        Operation::Restart,
        Operation::CancelUpdate,
        Operation::Specification(container(1), Some(2)),
        Operation::LendImage(container(1), IMAGE),
        Operation::PodReport,
        Operation::TerminatePod { grace_s: Some(30) },
        Operation::TimedLogs { follow: true, tail: Some(10), after },
    ];
    all.extend(orders().map(|order| Operation::Revise(Box::new(order))));
    all
}

fn frames() -> Vec<Frame> {
    let problem = || ApiProblem::new(Kind::Conflict, "the container runs").remedy("stop it");
    vec![
        Frame::Answer { height: 7, value: json!(["data"]) },
        Frame::Problem(problem()),
        Frame::Moved,
        Frame::Started,
        Frame::Position(cursor()),
        Frame::Line(line()),
        Frame::Line(LogLine { stream: Stream::Stdout, ..line() }),
        Frame::Again,
        Frame::End,
        Frame::Exec(ExecOutput::Stdout { data: Base64(b"out".to_vec()) }),
        Frame::Exec(ExecOutput::Stderr { data: Base64(b"error".to_vec()) }),
        Frame::Exec(ExecOutput::Exit { code: 3 }),
        Frame::Exec(ExecOutput::Error { problem: problem() }),
        Frame::Exec(ExecOutput::KeepAlive),
        Frame::ImageWanted,
        Frame::Progress { done: 1, total: 2 },
        Frame::KeepAlive,
    ]
}

fn inputs() -> Vec<ExecInput> {
    vec![ExecInput::Stdin { data: Base64(b"in".to_vec()) }, ExecInput::Eof, ExecInput::Resize { size: SIZE }]
}

fn command() -> Signed<Command> {
    let mandate = Signed::sign(&MESH, &key(20), Mandate { site: site(0), commands: true }).unwrap().into_signed();
    let command = Command {
        addressee: site(1),
        nonce: NONCE,
        container: Some(container(1)),
        user: Text::clipped("(admin) ana"),
        tenant: Some(Text::clipped("acme")),
        mandate: Some(mandate),
        operation: List::first(*b"\"stop\""),
    };
    Signed::sign(&MESH, &key(0), command).unwrap().into_signed()
}

/// Decodes an answer as the type that its operation has, and encodes it again.
fn rewritten(operation: &str, answer: Value) -> Value {
    fn through<T: Serialize + DeserializeOwned>(answer: Value) -> Value {
        serde_json::to_value(serde_json::from_value::<T>(answer).unwrap()).unwrap()
    }
    /// For a type that is private to the module of `method`.
    fn through_result<A, B, F, T>(_method: impl Fn(A, B) -> F, answer: Value) -> Value
    where
        F: Future<Output = Result<T, ApiProblem>>,
        T: Serialize + DeserializeOwned,
    {
        through::<T>(answer)
    }
    match operation {
        "stop" => through::<()>(answer),
        "migrate" => through::<OfferId>(answer),
        "bind" => through::<Updated>(answer),
        "stats" => through::<Option<UsageView>>(answer),
        "deploy" => through::<ContainerId>(answer),
        "drain" => through::<Vec<ContainerId>>(answer),
        "usage" => through::<Vec<UsagePoint>>(answer),
        "resolve" => through::<ImageId>(answer),
        "serve" => through_result(Services::host_request, answer),
        "check" => through::<CheckView>(answer),
        "inspect" => through::<SpecView>(answer),
        "volumes" => through::<Vec<String>>(answer),
        "mandate" => through::<Option<Signed<Mandate>>>(answer),
        "images" => through::<SiteImages>(answer),
        "vehicle" => through::<Reception>(answer),
        "revise" => through::<Prepared>(answer),
        "signed-revise" => through::<Revised>(answer),
        "specification" => through::<Spec>(answer),
        "pod-report" => through::<PodReport>(answer),
        other => panic!("no type for the answer to {other}"),
    }
}

/// Whether `new` has every field of `old`, with the same value.
fn extends(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(key, old)| new.get(key).is_some_and(|new| extends(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
        }
        _ => new == old,
    }
}

fn check<T: Debug + PartialEq + Serialize + DeserializeOwned>(name: &str, samples: &[T]) {
    let lines = released_lines(name);
    assert_eq!(lines.len(), samples.len(), "{name}");
    for (line, sample) in lines.iter().zip(samples) {
        assert_eq!(serde_json::from_str::<T>(line).unwrap(), *sample);
        assert_eq!(serde_json::to_string(sample).unwrap(), *line);
    }
}

#[test]
fn released_operations_frames_and_inputs_are_read_and_written_the_same() {
    check("operations.jsonl", &operations());
    check("frames.jsonl", &frames());
    check("inputs.jsonl", &inputs());
}

#[test]
fn a_released_command_is_verified_and_written_the_same() {
    let bytes = released("command.bin");
    assert_eq!(verify(&bytes, &MESH, site(0), site(1), NONCE).unwrap().into_signed(), command());
    assert_eq!(encode(&command()).unwrap(), bytes);
}

#[test]
fn released_answers_are_read_and_keep_their_fields() {
    for line in released_lines("answers.jsonl") {
        let (operation, answer): (String, Value) = serde_json::from_str(&line).unwrap();
        let written = rewritten(&operation, answer.clone());
        assert!(extends(&written, &answer), "{operation}: {written}");
    }
}
