//! Finds the sites behind the names in `--signal`, `--cell` and traces.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use godwit_api::resolve::is_id_prefix;
use godwit_ledger::genesis::Genesis;
use godwit_project::terminal::error::CliError;
use godwit_protocol::record::membership::Member;
use godwit_protocol::report::Signal;
use godwit_protocol::{Dbm, SiteId};
use godwit_signals::short_cell_id;
use godwit_signals::trace::Entry;

use super::bad;

/// Sites that a client hears; a report holds no more.
const SIGNALS_MAX: usize = 16;

/// The most cells that get a warning for sharing a short id. A long drive passes hundreds with each id.
const NAMESAKES_MAX: usize = 10;

/// Finds the sites behind the transmitters of a trace.
pub struct Names {
    genesis: Genesis,
    cells: Vec<(String, SiteId)>,
    /// For each short id in `cells`, the first cell `NODE-CELL` of the trace that has it.
    meant: BTreeMap<String, String>,
    /// The other cells with such an id that have had their warning.
    namesakes: BTreeSet<String>,
}

impl Names {
    pub fn new(cells: &[(String, String)], genesis: &Genesis) -> Result<Self, CliError> {
        let cell = |(cell, name): &(String, String)| Ok((cell.clone(), site(name, genesis)?));
        let cells = cells.iter().map(cell).collect::<Result<_, CliError>>()?;
        Ok(Self { genesis: genesis.clone(), cells, meant: BTreeMap::new(), namesakes: BTreeSet::new() })
    }

    /// The signals of the sites that are heard in an entry.
    pub fn resolve(&mut self, entry: &Entry, warn: &mut dyn FnMut(String)) -> Result<Vec<Signal>, CliError> {
        let named = entry.sample.signals.as_deref().unwrap_or_default();
        let place = || format!("line {} of the trace", entry.line);
        if named.is_empty() || !self.cells.is_empty() {
            return Ok(self.strongest_cells(named, &mut |text| warn(format!("{}: {text}", place()))));
        }
        signals(named, &self.genesis).map_err(|error| match error {
            CliError::Input { what, reason, remedy } => {
                CliError::Input { what: format!("{}: {what}", place()), reason, remedy }
            }
            other => other,
        })
    }

    /// The strongest listed cell of each site, strongest first.
    fn strongest_cells(&mut self, named: &[(String, Dbm)], warn: &mut dyn FnMut(String)) -> Vec<Signal> {
        let listed = |(name, dbm): &(String, Dbm)| {
            Some(Signal { site: self.listed(name).or_else(|| self.by_short_id(name, warn))?, dbm: *dbm })
        };
        let mut signals: Vec<Signal> = named.iter().filter_map(listed).collect();
        signals.sort_by_key(|signal| Reverse(signal.dbm));
        let mut seen = BTreeSet::new();
        signals.retain(|signal| seen.insert(signal.site));
        signals
    }

    fn listed(&self, name: &str) -> Option<SiteId> {
        self.cells.iter().find(|(cell, _)| cell.eq_ignore_ascii_case(name)).map(|(_, site)| *site)
    }

    /// The site of a cell `NODE-CELL` that is listed as `CELL`. That stands for one cell, since every node has a sector 1.
    fn by_short_id(&mut self, name: &str, warn: &mut dyn FnMut(String)) -> Option<SiteId> {
        let id = short_cell_id(name)?;
        let site = self.listed(id).or_else(|| self.listed(&format!("{id}.0")))?;
        let meant = self.meant.entry(id.to_owned()).or_insert_with(|| name.to_owned());
        if meant == name {
            return Some(site);
        }
        if self.namesakes.len() < NAMESAKES_MAX && self.namesakes.insert(name.to_owned()) {
            let others = if self.namesakes.len() == NAMESAKES_MAX { ", and so are further ones" } else { "" };
            warn(format!(
                "the cell {name} is skipped{others}: `--cell {id}` stands for {meant}, the first with that id; \
                 name each with its node, as in `--cell {name}=SITE`"
            ));
        }
        None
    }
}

pub fn signals(named: &[(String, Dbm)], genesis: &Genesis) -> Result<Vec<Signal>, CliError> {
    let mut signals: Vec<Signal> = Vec::new();
    for (name, dbm) in named {
        let site = site(name, genesis)?;
        if signals.iter().any(|signal| signal.site == site) {
            return Err(bad(name, "it occurs twice in one report".to_owned()));
        }
        signals.push(Signal { site, dbm: *dbm });
    }
    if signals.is_empty() || signals.len() > SIGNALS_MAX {
        return Err(bad("the report", format!("it names {} sites; expected 1 to {SIGNALS_MAX}", signals.len())));
    }
    Ok(signals)
}

/// A site by name or by the beginning of its id, as the genesis knows it; a whole id may be of a later member.
/// Another letter case counts only if nothing else fits.
fn site(name: &str, genesis: &Genesis) -> Result<SiteId, CliError> {
    let lower = name.to_lowercase();
    if let Ok(id) = lower.parse() {
        return Ok(id);
    }
    let tests: [&dyn Fn(&Member) -> bool; 4] = [
        &|member| member.name.as_str() == name,
        &|member| is_id_prefix(name, &member.site),
        &|member| member.name.as_str().to_lowercase() == lower,
        &|member| is_id_prefix(&lower, &member.site),
    ];
    let mut matches = tests.iter().map(|fits| genesis.members.iter().filter(|member| fits(member)).collect::<Vec<_>>());
    let fitting = matches.find(|members| !members.is_empty()).unwrap_or_default();
    match fitting.as_slice() {
        [one] => Ok(one.site),
        [] => Err(CliError::Input {
            what: name.to_owned(),
            reason: "the genesis has no site of this name or id".to_owned(),
            remedy: "name a site that joined later by its full id: `godwit member list --json` at any site; \
                     map a cell to a site with --cell CELL=SITE"
                .to_owned(),
        }),
        _ => Err(bad(name, "it matches several sites: give a longer id prefix".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::genesis;
    use super::*;

    #[test]
    fn an_empty_name_is_not_the_only_site() {
        let mut genesis = genesis();
        genesis.members = godwit_protocol::bounded::List::first(genesis.members.iter().take(1).cloned());
        assert!(site("", &genesis).is_err());
    }

    #[test]
    fn a_site_that_joined_later_is_named_by_its_whole_id_and_a_client_is_told_so() {
        let later = SiteId([0xc4; 32]);
        assert_eq!(site(&later.to_string(), &genesis()).unwrap(), later);
        let refused = site("tavira", &genesis()).unwrap_err().text(false);
        assert!(refused.contains("by its full id"), "{refused}");
    }
}
