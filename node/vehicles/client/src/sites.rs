//! The sites that serve vehicles, by the client's view: their names, cells and access addresses.

use std::collections::{BTreeMap, HashMap, VecDeque};

use godwit_access::view::View;
use godwit_protocol::record::membership::Role;
use godwit_protocol::{Dbm, SiteId};

/// A site that a client may attach to.
#[derive(Debug, PartialEq, Eq)]
pub struct Site {
    pub name: String,
    /// `HOST:PORT`, the announced ones first.
    pub addresses: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Sites {
    pub all: BTreeMap<SiteId, Site>,
    /// By id, short id, name, cell id and BSSID, in lower case.
    transmitters: HashMap<String, SiteId>,
}

impl Sites {
    pub fn of(view: &View) -> Self {
        let (mut all, mut transmitters) = (BTreeMap::new(), HashMap::new());
        for member in view.excerpt().members().filter(|member| member.role != Role::Observer) {
            let coverage = view.coverage(&member.site).unwrap_or_default();
            let announced = coverage.access.iter().map(ToString::to_string);
            let usual = member.addresses.iter().filter_map(|address| usual_address(address.as_str()));
            all.insert(
                member.site,
                Site { name: member.name.to_string(), addresses: announced.chain(usual).collect() },
            );
            // A cell, which a site claims by itself, never displaces a name or id from the ledger.
            for cell in coverage.cells.iter() {
                transmitters.entry(cell.as_str().to_lowercase()).or_insert(member.site);
            }
            let names = [member.name.as_str().to_lowercase(), member.site.short(), member.site.to_string()];
            transmitters.extend(names.map(|name| (name, member.site)));
        }
        Self { all, transmitters }
    }

    /// The site that lists a transmitter. A cell `NODE-CELL` that none lists belongs to the site that lists `CELL`.
    pub fn find(&self, transmitter: &str) -> Option<SiteId> {
        let by_short_id = || self.transmitters.get(godwit_signals::short_cell_id(transmitter)?);
        self.transmitters.get(&transmitter.to_lowercase()).or_else(by_short_id).copied()
    }

    pub fn name(&self, site: &SiteId) -> String {
        self.all.get(site).map_or_else(|| site.short(), |site| site.name.clone())
    }

    /// The strongest signal of each site, the strongest site first.
    pub fn signals(&self, heard: &[(String, Dbm)]) -> Vec<(SiteId, Dbm)> {
        let mut strongest = BTreeMap::new();
        for (site, dbm) in heard.iter().filter_map(|(name, dbm)| Some((self.find(name)?, *dbm))) {
            strongest.entry(site).and_modify(|known: &mut Dbm| *known = dbm.max(*known)).or_insert(dbm);
        }
        let mut signals = Vec::from_iter(strongest);
        signals.sort_by_key(|(_, dbm)| std::cmp::Reverse(*dbm));
        signals
    }
}

/// The sites of earlier views, and the founders. They may be members no more, so they are only asked for a view.
#[derive(Debug)]
pub struct Former {
    founders: BTreeMap<SiteId, Site>,
    /// The latest last.
    known: VecDeque<(SiteId, Site)>,
}

impl Former {
    const KNOWN_MAX: usize = 64;

    pub fn new(founders: Sites) -> Self {
        Self { founders: founders.all, known: VecDeque::new() }
    }

    pub fn add(&mut self, sites: Sites) {
        self.known.retain(|(site, _)| !sites.all.contains_key(site));
        self.known.extend(sites.all);
        self.known.drain(..self.known.len().saturating_sub(Self::KNOWN_MAX));
    }

    /// The latest first.
    pub fn iter(&self) -> impl Iterator<Item = (&SiteId, &Site)> {
        self.known.iter().rev().map(|(id, site)| (id, site)).chain(&self.founders)
    }
}

/// The default access address of a site that listens at a multiaddress: the same host, and the next port.
fn usual_address(multiaddress: &str) -> Option<String> {
    let ["", kind, host, "udp" | "tcp", port, ..] = multiaddress.split('/').collect::<Vec<_>>()[..] else {
        return None;
    };
    let port = port.parse::<u16>().ok()?.checked_add(1)?;
    Some(if kind == "ip6" { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_is_found_by_its_whole_name_before_its_short_id() {
        let (short, whole) = (SiteId([1; 32]), SiteId([2; 32]));
        let transmitters = [("2".to_owned(), short), ("412-2".to_owned(), whole)].into();
        let sites = Sites { all: BTreeMap::new(), transmitters };
        assert_eq!(["311-2", "412-2", "pci-2"].map(|name| sites.find(name)), [Some(short), Some(whole), None]);
    }
}
