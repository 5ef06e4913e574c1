//! Verifies an exported log of actions against the heads that its site has put into the ledger.
//!
//! Invariant: no entry is shown that no such head covers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;
use godwit_api::evidence::{FORMAT, FileHash, Header, KEPT_MIN, Line, Link, confirms, first_head};
use godwit_api::view::ActionView;
use godwit_ledger::audit::Report;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::table::{moment, short};
use godwit_protocol::actor::Via;
use godwit_protocol::record::user::LogHead;
use godwit_protocol::{RecordId, SiteId, Time};
use serde::Serialize;

use super::chronicle::{Chronicle, CommittedHead};
use crate::cli::actions;

/// A full log has some 40 MB.
const FILE_MAX: u64 = 1 << 30;
const LINE_MAX: u64 = 64 << 10;

/// The numbers or ids that one sentence lists.
const LISTED_MAX: usize = 20;

/// A file up to its first fault.
pub struct ExportedLog {
    file: String,
    header: Header,
    /// The head after each link, with that link's entries.
    links: Vec<(LogHead, Vec<ActionView>)>,
    problem: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct CheckedLog {
    pub file: String,
    pub site: SiteId,
    pub site_name: String,
    /// The reason why the log does not verify.
    pub problem: Option<String>,
    /// The block with the last head that the file matches.
    pub height: Option<u64>,
    /// That block's time, after which the file says nothing.
    pub until_ms: Option<Time>,
    /// The verified entries of the period, each with the ledger's records that name it.
    pub entries: Vec<ActionView>,
    /// Whatever the file does not cover.
    pub gaps: Vec<String>,
    /// The records that name a user of this site, and that no entry confirms.
    pub unconfirmed: BTreeSet<RecordId>,
}

fn listed(items: impl ExactSizeIterator<Item = String>) -> String {
    let more = (items.len() > LISTED_MAX).then(|| format!("and {} more", items.len() - LISTED_MAX));
    items.take(LISTED_MAX).chain(more).collect::<Vec<_>>().join(", ")
}

impl ExportedLog {
    pub fn read(path: &Path) -> Result<Self, CliError> {
        let file = path.display().to_string();
        let refused = |reason: &str, remedy: &str| CliError::Input {
            what: file.clone(),
            reason: reason.into(),
            remedy: remedy.into(),
        };
        let bytes = File::open(path).map_err(CliError::file("read", path))?.take(FILE_MAX);
        let mut reader =
            BufReader::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(bytes));
        let lines = std::iter::from_fn(|| {
            let mut line = String::new();
            reader.by_ref().take(LINE_MAX).read_line(&mut line).map(|read| (read > 0).then_some(line)).transpose()
        });
        let lines = lines.zip(1..).filter(|(line, _)| !line.as_ref().is_ok_and(|line| line.trim().is_empty()));
        let mut hash = FileHash::default();
        let mut lines = lines.map(|(text, number)| {
            let text = text.map_err(|_| format!("line {number} cannot be read as UTF-8"))?;
            let (text, before) = (text.trim(), hash);
            hash = before.after(text);
            serde_json::from_str(text)
                .map(|line| (line, number, before))
                .map_err(|_| format!("line {number} is damaged"))
        });
        let Some(Ok((Line::Log(header), ..))) = lines.next() else {
            return Err(refused(
                "it does not begin as an exported log of actions does",
                "give an unchanged file of `godwit user log --export`",
            ));
        };
        if header.format != FORMAT {
            return Err(refused(
                &format!("it has format {}, and this release knows {FORMAT}", header.format),
                "upgrade godwit",
            ));
        }
        let mut log = Self { file, header, links: Vec::new(), problem: None };
        log.problem = log.read_links(lines).err();
        Ok(log)
    }

    /// Takes each line with its number, and with the hash of the lines before it.
    fn read_links(&mut self, lines: impl Iterator<Item = Result<(Line, u64, FileHash), String>>) -> Result<(), String> {
        let (mut head, mut entries, mut is_signed) = (first_head(self.header.seed), Vec::new(), false);
        for line in lines {
            match line? {
                (_, number, _) if is_signed => return Err(format!("line {number} follows its signature")),
                (Line::Signature(signed), _, hash) => {
                    is_signed = (signed.author, signed.body) == (self.header.site, hash)
                        && signed.verify(&self.header.mesh).is_ok()
                }
                (Line::Entry(entry), ..) => entries.push(entry),
                (Line::Log(_), number, _) => return Err(format!("another log begins in line {number}")),
                (Line::Link(link), number, _) => {
                    let expected = if link.dropped { 0 } else { link.entries };
                    if entries.len() as u64 != expected {
                        return Err(format!(
                            "entries were removed or added before line {number}: its link has {expected}, and the file {}",
                            entries.len()
                        ));
                    }
                    if !link.dropped && Link::of(&entries) != link {
                        let numbers = listed(entries.iter().map(|entry| entry.sequence.to_string()));
                        return Err(format!("an entry before line {number} was changed: one of the numbers {numbers}"));
                    }
                    head = link.after(head);
                    self.links.push((head, std::mem::take(&mut entries)));
                }
            }
        }
        if !entries.is_empty() {
            return Err("lines were removed or added: its last entries have no link".to_owned());
        }
        if head.links != self.header.links {
            return Err(format!(
                "lines were removed or added: it should end with link {}, and has {}",
                self.header.links, head.links
            ));
        }
        if is_signed {
            Ok(())
        } else {
            Err("lines were removed or changed: it does not end with its site's signature of them".to_owned())
        }
    }

    pub fn check(mut self, chronicle: &Chronicle, ledger: &Report) -> CheckedLog {
        let site = self.header.site;
        let is_sites = |other| chronicle.first_key(other) == chronicle.first_key(site);
        let heads: Vec<_> = chronicle.heads.iter().filter(|one| is_sites(one.site)).collect();
        let (matched, mismatch) = self.compare(&heads, chronicle);
        let problem = self.problem.take().or(mismatch).or_else(|| self.fault_of_end(matched, ledger));
        let covered =
            self.links.drain(..).take_while(|(head, _)| matched.is_some_and(|last| head.links <= last.head.links));
        let mut entries: Vec<_> = covered.flat_map(|(_, entries)| entries).collect();
        entries.sort_by_key(|entry| entry.sequence);
        let (file, site_name, height) =
            (self.file.clone(), chronicle.names.site(&site), matched.map(|last| last.height));
        let mut log = CheckedLog {
            file,
            site,
            site_name,
            problem,
            height,
            until_ms: matched.map(|last| last.time),
            entries,
            gaps: Vec::new(),
            unconfirmed: BTreeSet::new(),
        };
        log.find_records(chronicle, self.header.height.max(height));
        if log.problem.is_none() {
            log.gaps = self.gaps(&log, &heads, matched);
        }
        log.entries.retain(|entry| chronicle.period.contains(entry.time_ms));
        log
    }

    /// The last head that the file matches, and the first that contradicts it. A head before the period says nothing about that
    /// period, so a site whose store was restored from a backup can verify again.
    fn compare<'a>(
        &self,
        heads: &[&'a CommittedHead],
        chronicle: &Chronicle,
    ) -> (Option<&'a CommittedHead>, Option<String>) {
        let own: BTreeMap<_, _> = self.links.iter().map(|(head, _)| (head.links, head.hash)).collect();
        let (id, mut matched, mut longer) = (first_head(self.header.seed).log, None, None);
        for &one in heads.iter().filter(|one| one.head.log == id) {
            let counts = chronicle.period.since.is_none_or(|since| since <= one.time);
            // A chain only grows, so no head of the file follows one beyond its end.
            let contradicted = match own.get(&one.head.links) {
                Some(hash) if *hash == one.head.hash => {
                    matched = longer.map_or(Some(one), |_| matched);
                    longer
                }
                Some(_) => counts.then_some(one),
                None => {
                    longer = longer.or(counts.then_some(one));
                    None
                }
            };
            if let Some(CommittedHead { height, time, .. }) = contradicted {
                let time = moment(*time);
                return (
                    matched,
                    Some(format!(
                        "it differs from the head in block {height}, of {time} UTC: the site had other entries then"
                    )),
                );
            }
        }
        (matched, None)
    }

    fn fault_of_end(&self, matched: Option<&CommittedHead>, ledger: &Report) -> Option<String> {
        if self.header.mesh != ledger.mesh {
            return Some(format!("it is of another mesh, {}", self.header.mesh));
        }
        let Some((end, _)) = self.links.last() else {
            return Some("it is empty, so no head in the ledger covers it: export it again".to_owned());
        };
        let kept: usize = self.links.iter().map(|(_, entries)| entries.len()).sum();
        if end.dropped > 0 && kept < KEPT_MIN {
            return Some(format!(
                "entries were removed: {} are marked as dropped, and a log of {kept} has room",
                end.dropped
            ));
        }
        match (matched.filter(|last| last.head.links == end.links), self.header.height) {
            (Some(last), _) if end.dropped <= last.head.dropped => None,
            (Some(last), _) => Some(format!(
                "entries were removed: it lacks {}, and the site had dropped {}",
                end.dropped, last.head.dropped
            )),
            (None, Some(height)) if height > ledger.height.0 => Some(format!(
                "it needs block {height}, and this ledger ends at {}: run `godwit follow --until {height}`",
                ledger.height
            )),
            (None, None) => {
                Some("its site could not append its head: export it again once the site has a quorum".to_owned())
            }
            (None, Some(_)) => Some("its site has put no such head into the ledger".to_owned()),
        }
    }

    fn gaps(&self, log: &CheckedLog, heads: &[&CommittedHead], matched: Option<&CommittedHead>) -> Vec<String> {
        let (mut gaps, mut ranges, mut next) = (Vec::new(), Vec::new(), 1);
        for entry in &log.entries {
            match entry.sequence.saturating_sub(next) {
                0 => {}
                1 => ranges.push(next.to_string()),
                _ => ranges.push(format!("{next} to {}", entry.sequence - 1)),
            }
            next = entry.sequence.saturating_add(1);
        }
        if !ranges.is_empty() {
            gaps.push(format!(
                "these entries are absent, as dropped ones and unfinished requests are: {}",
                listed(ranges.into_iter())
            ));
        }
        gaps.extend(
            matched
                .filter(|last| last.head.dropped > 0)
                .map(|last| format!("the site has dropped {} entries for lack of room", last.head.dropped)),
        );
        let id = first_head(self.header.seed).log;
        if let Some(later) = heads.iter().rfind(|one| one.head.log == id && one.head.links > self.header.links) {
            gaps.push(format!("the site has logged more than this file has, up to {} UTC", moment(later.time)));
        }
        let others: BTreeMap<_, _> =
            heads.iter().filter(|one| one.head.log != id).map(|one| (one.head.log, one.time)).collect();
        gaps.extend(
            others
                .values()
                .map(|time| format!("the site has had another log, whose last head is of {} UTC", moment(*time))),
        );
        if !log.unconfirmed.is_empty() {
            gaps.push(format!(
                "these records name a user of the site, and no entry confirms them: {}",
                listed(log.unconfirmed.iter().map(short))
            ));
        }
        gaps
    }
}

impl CheckedLog {
    /// Replaces each entry's records by those of the ledger. A record up to the height of the `export` should have its entry.
    fn find_records(&mut self, chronicle: &Chronicle, export: Option<u64>) {
        self.entries.iter_mut().for_each(|entry| entry.records.clear());
        let site = chronicle.first_key(self.site);
        let of_site = chronicle.caused.iter().filter(|(_, actor)| chronicle.first_key(actor.site) == site);
        for (fact, actor) in of_site.filter(|(_, actor)| actor.via != Via::Kubernetes) {
            let index = actor
                .entry
                .and_then(|named| self.entries.binary_search_by_key(&named.sequence, |entry| entry.sequence).ok());
            match index.map(|index| &mut self.entries[index]).filter(|entry| confirms(entry, actor)) {
                Some(entry) => entry.records.push(fact.record),
                None if Some(fact.height) <= export && chronicle.period.contains(fact.time) => {
                    self.unconfirmed.extend([fact.record])
                }
                None => {}
            }
        }
    }

    /// The verdict, in one line.
    pub fn verdict(&self) -> String {
        match (&self.problem, self.height.zip(self.until_ms)) {
            (None, Some((height, time))) => {
                format!("is verified up to its head in block {height}, of {} UTC", moment(time))
            }
            (problem, _) => format!("does not verify: {}", problem.as_deref().unwrap_or_default()),
        }
    }

    pub fn text(&self) -> String {
        let entries = if self.entries.is_empty() { String::new() } else { actions::table(&self.entries) };
        let gaps: String = self.gaps.iter().map(|gap| format!("gap: {gap}\n")).collect();
        format!("\nthe log of {} ({}) {}\n{entries}{gaps}", self.site_name, self.file, self.verdict())
    }
}
