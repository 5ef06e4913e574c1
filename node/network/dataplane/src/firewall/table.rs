//! One nftables table as it is wanted, and the commands that install it.

use std::sync::Arc;

/// A section of the site's rules. It is replaced as a whole.
#[derive(Clone, Debug)]
pub struct Table {
    /// Its family and name, such as `inet godwit-ports`.
    pub(super) name: String,
    /// Its sets and chains, and then what stands in for them on kernels that refuse those.
    pub(super) bodies: Vec<Arc<str>>,
    /// What goes wrong without the table, if the site can do without it.
    pub(super) consequence: Option<&'static str>,
    /// Commands that follow each installation. A change of them alone causes none.
    pub(super) elements: String,
    pub(super) replaces: Option<fn(&str) -> bool>,
}

impl Table {
    /// A table with these sets and chains. With an empty body the table is to be absent.
    ///
    /// A set or map whose declaration has `dynamic` or `timeout` keeps its elements when the body changes.
    pub fn new(name: impl Into<String>, body: impl Into<Arc<str>>) -> Self {
        Self {
            name: name.into(),
            bodies: vec![body.into()],
            consequence: None,
            elements: String::new(),
            replaces: None,
        }
    }

    /// Adds a body for kernels that refuse the earlier ones.
    #[must_use]
    pub fn or(mut self, body: impl Into<Arc<str>>) -> Self {
        self.bodies.push(body.into());
        self
    }

    /// Lets the site run without the table, with a warning that has this consequence.
    #[must_use]
    pub fn optional(self, consequence: &'static str) -> Self {
        Self { consequence: Some(consequence), ..self }
    }

    /// Runs these commands with each installation, to fill the sets that keep their elements.
    #[must_use]
    pub fn with_elements(self, elements: String) -> Self {
        Self { elements, ..self }
    }

    /// Deletes the tables of earlier releases that match, such as `ip godwit-doors`, in the transaction that installs this one.
    #[must_use]
    pub fn replacing(self, is_former: fn(&str) -> bool) -> Self {
        Self { replaces: Some(is_former), ..self }
    }

    /// The commands that install one of the bodies, and discard all that the table had.
    pub(super) fn anew(&self, body: &str) -> String {
        if body.is_empty() { deletion(&self.name) } else { deletion(&self.name) + &self.declaration(body) }
    }

    /// The commands that install a body in place of `former`, and keep the elements of its dynamic sets; none if it has no such set.
    pub(super) fn in_place(&self, body: &str, former: Option<&str>) -> Option<String> {
        let name = &self.name;
        // The other sets that an earlier process has left are unknown.
        if !sets(body).any(|set| set.is_dynamic) || former.is_none() && !sets(body).all(|set| set.is_dynamic) {
            return None;
        }
        let fixed = sets(former.unwrap_or_default()).filter(|set| !set.is_dynamic);
        let flushes = Vec::from_iter(fixed.map(|set| format!("flush {} {name} {}\n", set.kind, set.name))).concat();
        Some(format!("table {name}\nflush table {name}\n{flushes}{}", self.declaration(body)))
    }

    fn declaration(&self, body: &str) -> String {
        format!("table {} {{\n{body}\n}}\n{}", self.name, self.elements)
    }
}

/// Whether a table's family and name have this name.
pub(super) fn is_of(table: &str, section: &str) -> bool {
    table.split_once(' ').is_some_and(|(_, name)| name == section)
}

/// Deletes a table. Naming it first creates it, so this succeeds if it is absent.
pub(super) fn deletion(name: &str) -> String {
    format!("table {name}\ndelete table {name}\n")
}

/// The declaration of a named set or map.
struct Set<'a> {
    kind: &'a str,
    name: &'a str,
    is_dynamic: bool,
    /// Its text, from its kind to its first closing brace.
    text: &'a str,
}

/// The sets and maps of a body or a listing. Each declaration begins a line.
fn sets(body: &str) -> impl Iterator<Item = Set<'_>> {
    let mut offset = 0;
    body.split_inclusive('\n').filter_map(move |line| {
        let rest = &body[offset..];
        offset += line.len();
        let mut words = line.split_whitespace();
        let (kind, name) = (words.next().filter(|kind| ["set", "map"].contains(kind))?, words.next()?);
        let text = rest.split_inclusive('}').next()?;
        Some(Set { kind, name, is_dynamic: text.contains("dynamic") || text.contains("timeout"), text })
    })
}

/// The option with which `nft` lists a table of this body. A dynamic set can be large, so no elements are listed unless some are fixed.
pub(super) fn listing_option(body: &str) -> &'static str {
    if sets(body).all(|set| set.is_dynamic) && !body.contains("counter") { "--terse" } else { "--stateless" }
}

/// A table's listing without the elements of its dynamic sets, which packets and moves change.
pub(super) fn without_dynamic_elements(listing: &str) -> String {
    let mut kept = listing.to_owned();
    for set in sets(listing).filter(|set| set.is_dynamic) {
        // The first brace ends the elements if there are some, and else the set.
        if let Some((head, _)) = set.text.split_once("\n\t\telements = ") {
            kept = kept.replacen(set.text, head, 1);
        }
    }
    // Newer kernels count the elements in a comment.
    Vec::from_iter(kept.lines().map(|line| line.split("\t# count").next().unwrap_or(line))).join("\n")
}
