//! Names the clocks that differ, for `godwit health`.

use godwit_api::view::Problem;
use godwit_protocol::SiteId;

use crate::mesh_clock::Differences;
use crate::snapshot::Snapshot;

/// The most sites that one finding names.
const NAMED_MAX: usize = 5;

const SERVICE: &str = "run a time service, for example chrony or systemd-timesyncd";

impl Snapshot {
    /// Returns a problem and notes about clocks.
    pub fn judge_clocks(&self, differences: &Differences) -> (Option<Problem>, Vec<Problem>) {
        judge(differences, self.state.validators().contains(&self.me), |site| self.history.site(site))
    }
}

fn judge(
    differences: &Differences,
    is_validator: bool,
    name: impl Fn(&SiteId) -> String,
) -> (Option<Problem>, Vec<Problem>) {
    let list = |sites: &[(SiteId, i64)], reference: &str| {
        let named = sites.iter().take(NAMED_MAX);
        let mut parts: Vec<_> =
            named.map(|(site, ms)| format!("{} is {} {reference}", name(site), lead(*ms))).collect();
        parts.extend((sites.len() > NAMED_MAX).then(|| format!("and {} more", sites.len() - NAMED_MAX)));
        (!parts.is_empty()).then(|| parts.join(", "))
    };
    let own = differences.own.map(|ms| Problem {
        problem: format!("this machine's clock is {} the mesh's time", lead(ms)),
        remedy: Some(format!("{SERVICE}: Godwit uses the mesh's time, but containers see the machine's clock")),
    });
    let mut disputed = list(&differences.disputed, "this machine").map(|sites| Problem {
        problem: format!("no majority of the validators is known to agree on the time: {sites}"),
        remedy: Some(format!("at each site whose clock is wrong, {SERVICE}")),
    });
    let askers = list(&differences.askers, "this site").map(|sites| Problem {
        problem: format!("other sites' clocks differ: {sites}"),
        remedy: Some(format!("at each site whose clock is wrong, {SERVICE}")),
    });
    let problem = disputed.take_if(|_| is_validator);
    (problem, [own, disputed, askers].into_iter().flatten().collect())
}

/// A clock's difference in words, rounded: `10 min behind` or `3 s ahead of`.
fn lead(ms: i64) -> String {
    let (span, units) = (ms.unsigned_abs(), [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")]);
    let (size, unit) = units.into_iter().find(|(size, _)| span >= 2 * *size).unwrap_or((1_u64, "ms"));
    format!("{} {unit} {}", (span + size / 2) / size, if ms < 0 { "behind" } else { "ahead of" })
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::site;

    use super::*;

    #[test]
    fn only_a_validator_without_a_majority_has_a_problem() {
        let judged = |differences: &Differences, is_validator| {
            let (problem, notes) = judge(differences, is_validator, |_| "faro".to_owned());
            (problem.map(|one| one.problem), notes.into_iter().map(|one| one.problem).collect::<Vec<_>>())
        };
        assert_eq!(judged(&Differences::default(), true), (None, Vec::new()));

        let off = Differences { own: Some(-599_990), disputed: Vec::new(), askers: vec![(site(1), 86_400_000)] };
        let (problem, notes) = judged(&off, true);
        assert_eq!(problem, None);
        assert_eq!(notes[0], "this machine's clock is 10 min behind the mesh's time");
        assert_eq!(notes[1], "other sites' clocks differ: faro is 24 h ahead of this site");

        let disputed = Differences { disputed: vec![(site(1), 700)], ..Differences::default() };
        let (problem, notes) = judged(&disputed, true);
        let problem = problem.unwrap();
        assert!(problem.ends_with("faro is 700 ms ahead of this machine") && notes.is_empty(), "{problem}");
        assert_eq!(judged(&disputed, false), (None, vec![problem]));
    }
}
