//! Prints between which sites containers can move with their memory.

use godwit_api::view::{CheckView, MachineView, MachinesView, OfferView, PassageVerdict, PassageView, SitePassage};
use godwit_project::terminal::output::table::table;

/// The most sites that a row names.
const NAMED: usize = 4;

const fn words(verdict: PassageVerdict) -> &'static str {
    match verdict {
        PassageVerdict::Here => "here",
        PassageVerdict::LiveAndBack => "live and back",
        PassageVerdict::LiveOneWay => "live one way",
        PassageVerdict::RestartOnly => "only by a restart",
        PassageVerdict::Never => "never",
        _ => "unknown",
    }
}

fn some_of(names: &[String]) -> String {
    match names.split_at_checked(NAMED) {
        Some((first, more @ [_, ..])) => format!("{} and {} more", first.join(", "), more.len()),
        _ => names.join(", "),
    }
}

/// The table of `godwit check` after an empty line; nothing if there is no other site.
pub fn sites_table(sites: &[SitePassage]) -> String {
    let row = |site: &SitePassage| {
        vec![site.name.clone(), words(site.verdict).to_owned(), site.cause.clone().unwrap_or_default()]
    };
    let rows: Vec<_> = sites.iter().filter(|site| site.verdict != PassageVerdict::Here).map(row).collect();
    if rows.is_empty() { String::new() } else { format!("\n{}", table(&["TO", "MOVE", "CAUSE"], &rows)) }
}

/// The command that gives a container the baseline which would help it.
pub fn baseline_remedy(CheckView { name, baseline, advised_baseline, .. }: &CheckView) -> Option<String> {
    let advised = advised_baseline.as_ref()?;
    Some(if baseline.as_ref().is_some_and(|present| present.starts_with(advised)) {
        format!("`godwit restart` applies the baseline {advised} anew, and then {name} moves to more sites")
    } else {
        format!(
            "`godwit update {name} --baseline {advised}` restarts it once, and then its memory moves between more sites"
        )
    })
}

/// The moves between the kinds of machine, one pair in a row. With `only`, those from and to that site's kind.
fn pairs_table(machines: &[MachineView], only: Option<&str>) -> String {
    let names = |machine: &MachineView| some_of(&machine.sites);
    let is_wanted = |machine: &MachineView| only.is_none_or(|site| machine.sites.iter().any(|its| its == site));
    let mut rows = Vec::new();
    for source in machines {
        for (target, PassageView { verdict, cause }) in machines.iter().zip(&source.to) {
            let is_same = std::ptr::eq(source, target);
            if (is_wanted(source) || is_wanted(target)) && !(is_same && source.sites.len() == 1) {
                let to = if is_same { "each other".to_owned() } else { names(target) };
                rows.push(vec![names(source), to, words(*verdict).to_owned(), cause.clone().unwrap_or_default()]);
            }
        }
    }
    if rows.is_empty() { String::new() } else { table(&["FROM", "TO", "MOVE", "CAUSE"], &rows) }
}

fn limits(machine: &MachineView) -> String {
    let advice = machine.advised_baseline.as_ref();
    let advice =
        advice.map(|name| format!("a container that starts with `--baseline {name}` moves between more sites"));
    machine.limits.iter().chain(&advice).map(|limit| format!("{}: {limit}\n", some_of(&machine.sites))).collect()
}

/// The text of `godwit sites --moves`.
pub fn matrix_text(MachinesView { machines, unknown }: &MachinesView) -> String {
    let row =
        |machine: &MachineView| vec![some_of(&machine.sites), machine.architecture.clone(), machine.kernel.clone()];
    let kinds = table(&["SITES", "ARCHITECTURE", "LINUX"], &machines.iter().map(row).collect::<Vec<_>>());
    let mut notes: String = machines.iter().map(limits).collect();
    if !unknown.is_empty() {
        notes += &format!("not heard: {}\n", some_of(unknown));
    }
    let parts = [kinds, pairs_table(machines, None), notes];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
}

/// What `godwit join` says of a new site's moves; nothing if it has heard no other site.
pub fn newcomer_text(MachinesView { machines, .. }: &MachinesView, site: &str) -> String {
    let own = machines.iter().filter(|machine| machine.sites.iter().any(|its| its == site));
    match pairs_table(machines, Some(site)) {
        pairs if pairs.is_empty() => pairs,
        pairs => {
            format!("containers move between this site and the others:\n{pairs}{}", own.map(limits).collect::<String>())
        }
    }
}

/// The note for an offer that goes to a site from which its container could not return. Before the award it names the sites of that
/// kind, or `only` that one.
pub fn one_way_note(offer: &OfferView, only: Option<&str>) -> Option<String> {
    let target = offer.winner_name.as_deref().or(only);
    let sites: Vec<_> =
        offer.one_way.iter().filter(|site| target.is_none_or(|target| target == *site)).cloned().collect();
    (!sites.is_empty()).then(|| {
        let (name, sites) = (&offer.container_name, some_of(&sites));
        format!("note: a move of {name} to {sites} is one-way: it can return only by a restart; `godwit sites --moves` says why")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_machines_share_their_rows_and_a_newcomer_sees_only_its_own() {
        let passage =
            |verdict, cause: &str| PassageView { verdict, cause: Some(cause.to_owned()).filter(|it| !it.is_empty()) };
        let (both, none) =
            (passage(PassageVerdict::LiveAndBack, ""), passage(PassageVerdict::RestartOnly, "it differs"));
        let machine = |sites: &[&str], limits: &[&str], to| MachineView {
            sites: sites.iter().map(ToString::to_string).collect(),
            architecture: "x86_64".to_owned(),
            kernel: "6.12".to_owned(),
            limits: limits.iter().map(ToString::to_string).collect(),
            to,
            advised_baseline: None,
            is_own: false,
        };
        let machines = vec![
            machine(&["a", "b", "c", "d", "e", "f"], &[], vec![both.clone(), none.clone()]),
            machine(&["new"], &["no userfaultfd"], vec![none, both]),
        ];
        let view = MachinesView { machines, unknown: vec!["far".to_owned()] };
        let (all, own) = (matrix_text(&view), newcomer_text(&view, "new"));
        assert!(all.contains("each other") && all.ends_with("new: no userfaultfd\nnot heard: far\n"), "{all}");
        assert!(!own.contains("each other") && own.matches("a, b, c, d and 2 more").count() == 2, "{own}");
    }
}
