//! Recoveries, logs that their site's root has rewritten with right hashes, and the report's exceptional events.

use godwit_api::evidence::{FORMAT, Header, KEPT_MIN, Line, Link, LogWriter, first_head, hashed_name};
use godwit_api::view::ActionView;
use godwit_ledger::testing::{Mesh, key, register, site};
use godwit_protocol::actor::{Actor, LogEntry, Via};
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::register::{ActedAt, Register};
use godwit_protocol::record::user::UserChange;
use godwit_protocol::{Message, Time};

use super::*;

const SEED: Hash = Hash([7; 32]);

fn audited(mesh: &Mesh, period: Period) -> (AuditSummary, Chronicle) {
    let genesis = VersionedGenesis::of_mesh(mesh.state.founding(), &mesh.state.mesh()).unwrap();
    let mut chronicle = Chronicle::new(&genesis.body, period, true);
    let blocks = mesh.chain.iter().cloned().map(Ok::<_, std::io::Error>);
    match audit_blocks(&genesis, Default::default(), blocks, &mut |_, _| (), &mut |block, applied| {
        chronicle.follow(block, applied)
    }) {
        Audited::Ok(summary) => (summary, chronicle),
        other => panic!("{other:?}"),
    }
}

fn actor(name: &str, sequence: u64) -> Actor {
    Actor {
        name: Text::clipped(name),
        via: Via::Token,
        site: site(0),
        entry: Some(LogEntry { sequence, time: Time(0) }),
    }
}

/// A link with one entry for each user. A leading `-` marks a dropped one.
fn links(users: &[&str]) -> Vec<(ActionView, Link)> {
    let link = |(user, sequence): (&&str, u64)| {
        let name = Some(user.trim_start_matches('-').to_owned());
        let entry = ActionView {
            sequence,
            user: name.clone(),
            ledger_name: name,
            via: Some("token".into()),
            ..Default::default()
        };
        (entry.clone(), Link { dropped: user.starts_with('-'), ..Link::of(&[entry]) })
    };
    users.iter().zip(1..).map(link).collect()
}

fn commit(mesh: &mut Mesh, by: u8, users: &[&str]) {
    mesh.say(
        by,
        UserChange::LogHead(links(users).iter().fold(first_head(SEED), |head, (_, link)| link.after(head))).into(),
    );
}

fn check(mesh: &Mesh, users: &[&str], period: Period) -> CheckedLog {
    check_signed(mesh, users, period, 0)
}

fn check_signed(mesh: &Mesh, users: &[&str], period: Period, signer: u8) -> CheckedLog {
    let header = Header {
        format: FORMAT,
        mesh: mesh.state.mesh(),
        site: site(0),
        seed: SEED,
        links: users.len() as u64,
        height: Some(1),
    };
    let lines = links(users)
        .into_iter()
        .flat_map(|(entry, link)| [(!link.dropped).then_some(Line::Entry(entry)), Some(Line::Link(link))]);
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut writer = LogWriter::new(file.as_file());
    [Line::Log(header)].into_iter().chain(lines.flatten()).for_each(|line| writer.write(&line).unwrap());
    writer.sign(&mesh.state.mesh(), &key(signer)).unwrap();
    let (summary, chronicle) = audited(mesh, period);
    ExportedLog::read(file.path()).unwrap().check(&chronicle, &summary.report)
}

#[test]
fn a_rewritten_log_fails_even_with_a_later_head_of_its_own() {
    let (mut mesh, always) = (Mesh::founded_at(4), Period::default());
    commit(&mut mesh, 0, &["ana", "ben"]);
    commit(&mut mesh, 1, &["ana", "eve"]);
    assert_eq!(check(&mesh, &["ana", "ben"], always).problem, None);
    for (users, problem, shown) in [
        (&["ana", "eve"][..], "differs from the head", 0),
        (&["ana"], "no such head", 0),
        (&[], "does not verify: it is empty", 0),
        (&["ana", "-ben"], "entries were removed", 1),
        (&["ana", "ben", "eve"], "no such head", 2),
    ] {
        let log = check(&mesh, users, always);
        assert!(log.verdict().contains(problem) && log.entries.len() == shown, "{log:?}");
    }
    assert!(check_signed(&mesh, &[], always, 1).verdict().contains("its site's signature"));
    for (users, problem) in [(&["ana", "-ben"][..], "has room"), (&["ana"], "differs from the head in block 1")] {
        commit(&mut mesh, 0, users);
        assert!(check(&mesh, users, always).verdict().contains(problem), "{users:?}");
    }
    commit(&mut mesh, 0, &["ana", "eve", "cy"]);
    assert!(check(&mesh, &["ana", "eve", "cy"], always).verdict().contains("differs from the head in block 1"));
    assert_eq!(
        check(&mesh, &["ana", "eve", "cy"], Period { since: Some(mesh.state.time()), until: None }).problem,
        None
    );
}

#[test]
fn a_log_shows_its_records_its_gaps_and_records_that_misuse_its_users_names() {
    let mut mesh = Mesh::founded_at(4);
    let caused = mesh.say(1, actor("ben", 2).named_in(&Message::Register(register(1))).unwrap());
    let forged = mesh.say(1, actor("ana", 2).named_in(&Message::Register(register(2))).unwrap());
    mesh.say(1, Actor { entry: None, ..actor("ben", 2) }.named_in(&Message::Register(register(3))).unwrap());
    let users = [&["-ana"][..], &vec!["ben"; KEPT_MIN + 1]].concat();
    commit(&mut mesh, 0, &users[..=KEPT_MIN]);
    commit(&mut mesh, 0, &users);
    let log = check(&mesh, &users[..=KEPT_MIN], Period::default());
    assert_eq!(log.unconfirmed.len(), 2);
    assert_eq!((&log.problem, &log.entries[0].records[..]), (&None, &[godwit_protocol::RecordId(caused.0)][..]));
    for gap in ["requests are: 1\n", "has dropped 1", "has logged more", &forged.short()] {
        assert!(log.gaps.join("\n").contains(gap), "{gap}: {:?}", log.gaps);
    }
}

#[test]
fn the_report_has_the_periods_exceptions_with_their_users_as_text() {
    let (mut mesh, key) = (Mesh::founded_at(4), Hash([1; 32]));
    let hostile = Message::Register(Register { name: Text::clipped("<script>alert(1)</script>"), ..register(1) });
    let alone = hostile.with_attributes(Attributes::default().with(&ActedAt(Time(5))));
    let registered = mesh.say(4, actor("<img src=x>", 1).named_in(&alone).unwrap());
    let foreign = UserChange::Attribution(godwit_protocol::RecordId(registered.0)).into();
    mesh.say(0, actor("eve", 3).named_in(&foreign).unwrap());
    let abandoned = mesh.say(0, mesh.amendment(MeshChange::Abandon { site: site(4), restart: false }, &[0, 1, 2]));
    let attribution = UserChange::Attribution(godwit_protocol::RecordId(abandoned.0)).into();
    mesh.say(0, actor(&hashed_name("ana", &key), 2).named_in(&attribution).unwrap());
    mesh.say(0, mesh.accuse(3, mesh.state.height().0));
    let page = |period| {
        let (summary, mut chronicle) = audited(&mesh, period);
        assert!(chronicle.disclose("ana", &key) && !chronicle.disclose("ben", &key));
        report::render("<b>", &summary, &[], chronicle)
    };
    let whole = page(Period::default());
    for text in [
        "changed while cut off",
        "abandoned site",
        "second copy</td><td class=\" user\">ana (token at site-0)",
        "equivocated",
        "&lt;script&gt;",
        "&lt;img",
    ] {
        assert!(whole.contains(text), "{text}: {whole}");
    }
    assert!(!whole.contains(", eve") && !whole.contains("<script") && !whole.contains("<img"));
    let last = page(Period { since: Some(mesh.state.time()), until: None });
    assert!(last.contains("equivocated") && !last.contains("abandoned site"));
}

#[test]
fn an_audit_stops_at_a_recovery_until_it_has_its_hash_and_then_names_it() {
    let (genesis, chain) = recoveries::testing::recovered();
    let hash = chain[1].block.header.hash();
    let accepting = |hash: Hash| {
        let blocks = chain.iter().cloned().map(Ok::<_, std::io::Error>);
        audit_blocks(&genesis, (None, Accepted::new([hash], [])), blocks, &mut |_, _| (), &mut |_, _| ())
    };
    let stopped = serde_json::to_value(accepting(Hash::ZERO)).unwrap();
    assert_eq!(stopped, serde_json::json!({ "verdict": "recovery", "height": 2, "block": hash }));

    let passed = accepting(hash);
    assert!(audited_text(&passed, &[]).contains(&format!("block 2 was accepted without a quorum; its hash is {hash}")));
    assert_eq!(serde_json::to_value(&passed).unwrap()["recoveries"][0]["block"], hash.to_string());
}
