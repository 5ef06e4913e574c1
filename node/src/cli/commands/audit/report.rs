//! Renders the report of a period as one HTML page, without scripts or other files.
//!
//! Invariant: only the style sheet is unescaped. Names and reasons are other members' text.

use std::collections::BTreeSet;

use godwit_api::view::{ActionView, Move, OfferState};
use godwit_ledger::custody::{Custody, CustodyTracker, Period};
use godwit_options::clock::now;
use godwit_project::terminal::output::table::{moment, or_dash, short, span};
use godwit_protocol::{RecordId, Time};
use maud::{DOCTYPE, Html, html};

use super::AuditSummary;
use super::chronicle::{Chronicle, Fact};
use super::logs::CheckedLog;
use crate::cli::actions;
use crate::cli::ledger_source::{fork_warning, recoveries};

/// The columns whose cells are never a member's text, and stay on one line.
const FIXED: [&str; 11] =
    ["Time", "Block", "Record", "Kind", "Reason", "Role", "Operator", "Since", "Until", "No.", "Status"];

pub fn render(mesh: &str, summary: &AuditSummary, logs: &[CheckedLog], mut chronicle: Chronicle) -> String {
    let (period, containers) = (chronicle.period, containers(&mut chronicle));
    let caused = caused(logs, &chronicle);
    let sections = [
        ("exceptions", "Exceptional events", chronicle.exceptions.len(), facts(&chronicle, &chronicle.exceptions)),
        (
            "membership",
            "Changes of membership and rules",
            chronicle.changes.len(),
            facts(&chronicle, &chronicle.changes),
        ),
        ("moves", "Moves", chronicle.moves.len(), moves(&chronicle)),
        ("people", "Records that users caused", caused.len(), table(FACTS, caused)),
        ("containers", "Containers", containers.len(), custody(&containers)),
        ("logs", "Logs of actions", logs.len(), entries(logs, &chronicle)),
    ];
    let from = period.since.map_or_else(|| "the founding".to_owned(), second);
    let to = second(period.until.unwrap_or(summary.report.time));
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="content-security-policy" content="default-src 'none'; style-src 'unsafe-inline'";
                title { "Audit of " (mesh) }
                style { (Html::from_already_escaped_const(include_str!("report.css"))) }
            }
            body {
                h1 { "Audit of the mesh " bdi { (mesh) } }
                p.muted { "From " (from) " to " (to) ". All times are UTC." }
                @for log in logs.iter().filter(|log| log.problem.is_some()) {
                    p.bad { "The log of " bdi { (log.site_name) } " " (log.verdict()) "." }
                }
                nav { @for (id, title, count, _) in &sections { a href={ "#" (id) } { b { (count) } (title) } } }
                h2 { "What was verified" }
                (verified(summary, logs, &chronicle))
                @for (id, title, _, content) in &sections { h2 id=(id) { (title) } (content) }
            }
        }
    };
    page.into_string()
}

fn second(time: Time) -> String {
    moment(time).split('.').next().unwrap_or_default().to_owned()
}

fn table<const N: usize>(headings: [&str; N], rows: Vec<[String; N]>) -> Html {
    html! {
        @if rows.is_empty() { p.muted { "None in this period." } } @else {
            div.rows { table {
                thead { tr { @for heading in headings { th { (heading) } } } }
                tbody { @for row in &rows {
                    tr { @for (cell, heading) in row.iter().zip(headings) {
                        td.fixed[FIXED.contains(&heading)].user[heading == "User"] { (cell) }
                    } }
                } }
            } }
        }
    }
}

fn verified(summary: &AuditSummary, logs: &[CheckedLog], chronicle: &Chronicle) -> Html {
    let ledger = &summary.report;
    let given: BTreeSet<_> =
        logs.iter().filter(|log| log.height.is_some()).map(|log| chronicle.first_key(log.site)).collect();
    let logging = chronicle.heads.iter().filter(|one| chronicle.period.contains(one.time)).map(|one| one.site);
    let acting =
        chronicle.caused.iter().filter(|(fact, actor)| actor.entry.is_some() && chronicle.period.contains(fact.time));
    let lacking =
        logging.chain(acting.map(|(_, actor)| actor.site)).filter(|site| !given.contains(&chronicle.first_key(*site)));
    let lacking = Vec::from_iter(lacking.map(|site| chronicle.names.site(&site)).collect::<BTreeSet<_>>());
    html! {
        p {
            "Every block from the genesis up to block " b { (ledger.height.0) } ", of " (second(ledger.time))
            ": the hash chain, the validators' certificates, each record's signature, the rules, and each state root."
            @if chronicle.period.until.is_some_and(|until| until > ledger.time) {
                " " b { "This copy of the ledger ends before the period does." }
            }
        }
        dl {
            dt { "Mesh" } dd { code { (ledger.mesh) } }
            dt { "Last block" } dd { code { (ledger.tip) } }
            dt { "State root" } dd { code { (ledger.root) } }
            dt { "Signatures" } dd { (ledger.signatures) }
            @if let Some(trusted) = summary.checkpoint {
                dt { "Trusted" } dd { "block " (trusted.height.0) " by its hash; the certificates up to it were not verified" }
            }
            @for recovery in &ledger.recoveries { dt { "Trusted" } dd { (recoveries::passed(recovery)) } }
            @if let Some(warning) = fork_warning(&ledger.forkable) { dt { "Warning" } dd { (warning) } }
            @for log in logs { dt { "Log" } dd { "that of " bdi { (log.site_name) } " " (log.verdict()) } }
            @if !lacking.is_empty() { dt { "Logs not verified" } dd { (lacking.join(", ")) } }
            dt { "Written" } dd { (second(now())) " by godwit " (env!("CARGO_PKG_VERSION")) }
        }
        p.muted {
            "A user's name and a log are a site's own statement. The ledger proves that the site made it and has not changed it, "
            "and not that the site's root was honest. A record names no user if a policy caused it, if its site left or rotated "
            "its key, if its site restarted during the request, or if the mesh did not record users yet. "
            "A crash or reboot within one site makes no record. This file is not signed: repeat the audit to check it."
        }
    }
}

const FACTS: [&str; 7] = ["Time", "Kind", "What", "User", "Site", "Block", "Record"];

fn fact_row(chronicle: &Chronicle, fact: &Fact, users: String) -> [String; 7] {
    let (site, users) = (chronicle.names.site(&fact.site), or_dash(Some(users)));
    [
        second(fact.time),
        fact.kind.to_owned(),
        fact.text.clone(),
        users,
        site,
        fact.height.to_string(),
        short(&fact.record),
    ]
}

fn facts(chronicle: &Chronicle, facts: &[Fact]) -> Html {
    table(
        FACTS,
        facts.iter().map(|fact| fact_row(chronicle, fact, chronicle.people(&fact.record).join(", "))).collect(),
    )
}

fn caused(logs: &[CheckedLog], chronicle: &Chronicle) -> Vec<[String; 7]> {
    let within = chronicle.caused.iter().filter(|(fact, _)| chronicle.period.contains(fact.time));
    let rows = within.map(|(fact, actor)| {
        let is_unconfirmed = logs.iter().any(|log| log.unconfirmed.contains(&fact.record));
        fact_row(
            chronicle,
            fact,
            chronicle.person(actor) + if is_unconfirmed { ", not in that site's log" } else { "" },
        )
    });
    rows.collect()
}

fn moves(chronicle: &Chronicle) -> Html {
    let mut moves: Vec<&Move> = chronicle.moves.values().collect();
    moves.sort_by_key(|one| one.opened_ms);
    let row = |one: &Move| {
        let result = match (one.state, &one.ended) {
            (OfferState::Done, _) => format!("moved, with a downtime of {}", span(one.downtime_ms.unwrap_or_default())),
            (_, Some(why)) => format!("not moved: {why}"),
            _ => "still under way".to_owned(),
        };
        let users = or_dash(Some(chronicle.people(&RecordId(one.offer.0)).join(", ")));
        [
            second(one.opened_ms),
            one.container_name.clone(),
            one.source_name.clone(),
            or_dash(one.target_name.clone()),
            one.why.clone(),
            users,
            result,
            short(&one.offer),
        ]
    };
    table(
        ["Time", "Container", "From", "To", "Reason", "User", "Result", "Record"],
        moves.into_iter().map(row).collect(),
    )
}

/// The containers of the period, each with the sites that had it then.
fn containers(chronicle: &mut Chronicle) -> Vec<Custody> {
    let mut all = std::mem::replace(&mut chronicle.custody, CustodyTracker::new(|_| false)).finish();
    let is_within = |its: &Period| chronicle.period.overlaps(its.from.time_ms, its.to.as_ref().map(|to| to.time_ms));
    all.iter_mut().for_each(|custody| custody.periods.retain(is_within));
    all.retain(|custody| !custody.periods.is_empty());
    all
}

fn custody(containers: &[Custody]) -> Html {
    let row = |its: &Period| {
        let until = its.to.as_ref().map_or_else(|| "the last block".to_owned(), |to| second(to.time_ms));
        let site = format!("{} ({})", its.site_name, short(&its.site));
        [second(its.from.time_ms), until, its.role.name().to_owned(), or_dash(its.operator.as_ref().map(short)), site]
    };
    html! {
        p.muted {
            "Each site that was given a container's memory or files. An owner ran it, a winner could fetch it, a former owner "
            "still had its copy, and a standby held its checkpoints."
        }
        @if containers.is_empty() { p.muted { "None in this period." } }
        @for one in containers {
            h3 {
                bdi { (one.name) } " "
                span.muted { (short(&one.container)) @if let Some(tenant) = &one.tenant { ", tenant " bdi { (tenant) } } }
            }
            (table(["Since", "Until", "Role", "Operator", "Site"], one.periods.iter().map(row).collect()))
        }
    }
}

/// A request with names in place of containers' ids.
fn request(entry: &ActionView, chronicle: &Chronicle) -> String {
    let named = |part: &str| match part.parse() {
        Ok(id) if entry.path.starts_with("/v1/containers/") => chronicle.names.container(&id),
        _ => part.to_owned(),
    };
    actions::request(entry).split('/').map(named).collect::<Vec<_>>().join("/")
}

fn entries(logs: &[CheckedLog], chronicle: &Chronicle) -> Html {
    let row = |entry: &ActionView| {
        let (status, subject) = (or_dash(entry.status.map(|status| status.to_string())), or_dash(entry.detail.clone()));
        [
            entry.sequence.to_string(),
            second(entry.time_ms),
            actions::user(entry),
            entry.from.clone(),
            request(entry, chronicle),
            subject,
            status,
            actions::records(entry),
        ]
    };
    html! {
        @if logs.is_empty() {
            p.muted { "None was given. Only a site's log has its sign-ins, exec sessions, copies, backups and changes of users." }
        }
        @for log in logs {
            h3 { bdi { (log.site_name) } " " span.muted { (short(&log.site)) } }
            p class=[log.problem.as_ref().map(|_| "bad")] { "This log " (log.verdict()) "." }
            @if !log.gaps.is_empty() { ul { @for gap in &log.gaps { li { "Gap: " (gap) "." } } } }
            @if log.problem.is_none() || !log.entries.is_empty() {
                (table(["No.", "Time", "User", "From", "Request", "Subject", "Status", "Records"], log.entries.iter().map(row).collect()))
            }
        }
    }
}
