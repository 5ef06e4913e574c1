//! Chooses the moves that even out the share of each site's memory that containers use.
//!
//! Moves that part a fleet's replicas come first. Each further step takes the move that helps most, so few are needed.
//! Non-goal: the exact minimum, which is a bin-packing problem.
//!
//! Invariant: no unit moves twice, and no replica moves to more of its fleet than it leaves.

/// A container counts with this factor at its target, so that noise in its size causes no move.
const MARGIN: f64 = 1.25;

/// A container is too small to help if it uses less than this share of its site's average.
const SMALL: f64 = 0.25;

/// The default overload threshold. A move takes a site beyond it only if the source was fuller still.
const THRESHOLD: f64 = 0.5;

/// An amount of memory in bytes, and of CPU in thousandths of a core.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Amount {
    pub memory: f64,
    pub cpu: f64,
}

/// A site's size, and all that is used or reserved there, also outside containers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Host {
    pub total: Amount,
    pub taken: Amount,
}

/// A container or a group. Sites are named by their index.
#[derive(Clone, Debug)]
pub(super) struct Unit {
    pub site: usize,
    pub uses: Amount,
    /// The tenant and name of its fleet.
    pub fleet: Option<(Option<String>, String)>,
    /// The sites to which it may move.
    pub targets: Vec<usize>,
}

/// The moves in their order, each as the index of a unit and of its target.
pub(super) fn plan(mut hosts: Vec<Host>, mut units: Vec<Unit>) -> Vec<(usize, usize)> {
    let mut moves = Vec::new();
    while let Some((index, to)) = best_move(&hosts, &units) {
        let unit = &mut units[index];
        for (site, sign) in [(unit.site, -1.0), (to, 1.0)] {
            hosts[site].taken.memory += sign * unit.uses.memory;
            hosts[site].taken.cpu += sign * unit.uses.cpu;
        }
        (unit.site, unit.targets) = (to, Vec::new());
        moves.push((index, to));
    }
    moves
}

fn best_move(hosts: &[Host], units: &[Unit]) -> Option<(usize, usize)> {
    let mut residents = vec![Vec::new(); hosts.len()];
    units.iter().for_each(|unit| residents[unit.site].push(unit));
    let used: Vec<f64> = residents.iter().map(|all| all.iter().map(|unit| unit.uses.memory).sum()).collect();
    let rate = |(index, to): (usize, usize)| {
        let unit = &units[index];
        let (from, size) = (unit.site, unit.uses.memory);
        let replicas = |site: usize| residents[site].iter().filter(|other| other.fleet == unit.fleet).count();
        let parted = if unit.fleet.is_some() { (replicas(from) - 1).checked_sub(replicas(to))? } else { 0 };
        let share = |site: usize, added: f64| (used[site] + added) / hosts[site].total.memory;
        let evens_out =
            share(to, MARGIN * size) < share(from, 0.0) && size * residents[from].len() as f64 >= SMALL * used[from];
        // This is proportional to the fall in the variance of the shares.
        let gain = size * (share(from, -size / 2.0) - share(to, size / 2.0));
        ((parted > 0 || evens_out) && has_room(&hosts[from], &hosts[to], unit)).then_some((parted, gain, (index, to)))
    };
    let moves = units.iter().enumerate().flat_map(|(index, unit)| unit.targets.iter().map(move |to| (index, *to)));
    moves.filter_map(rate).max_by(|one, other| one.0.cmp(&other.0).then(one.1.total_cmp(&other.1))).map(|best| best.2)
}

fn has_room(source: &Host, target: &Host, unit: &Unit) -> bool {
    let fits = |of: fn(&Amount) -> f64| {
        let most = THRESHOLD.max(of(&source.taken) / of(&source.total));
        (of(&target.taken) + of(&unit.uses)) / of(&target.total) <= most
    };
    fits(|amount| amount.memory) && fits(|amount| amount.cpu)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sites of equal size, with containers of these sizes that may move anywhere.
    fn mesh(sites: &[&[u32]]) -> (Vec<Host>, Vec<Unit>) {
        let memory = |size: u32| Amount { memory: size.into(), cpu: 0.0 };
        let (mut hosts, mut units) = (Vec::new(), Vec::new());
        for (site, sizes) in sites.iter().enumerate() {
            hosts.push(Host { total: Amount { memory: 1e4, cpu: 1e3 }, taken: memory(sizes.iter().sum()) });
            let targets: Vec<usize> = (0..sites.len()).filter(|other| *other != site).collect();
            let unit = |size: &u32| Unit { site, uses: memory(*size), fleet: None, targets: targets.clone() };
            units.extend(sizes.iter().map(unit));
        }
        (hosts, units)
    }

    fn moves(sites: &[&[u32]]) -> Vec<(usize, usize)> {
        let (hosts, units) = mesh(sites);
        plan(hosts, units)
    }

    #[test]
    fn a_new_site_is_filled_by_few_moves() {
        assert_eq!(moves(&[&[100, 100, 100], &[100, 100, 100], &[]]), [(5, 2), (2, 2)]);
        assert_eq!(moves(&[&[100, 400, 100, 100, 100], &[]]), [(1, 1)]);
    }

    #[test]
    fn nothing_moves_for_a_small_gain() {
        assert_eq!(moves(&[&[100, 104], &[98]]), []);
        assert_eq!(moves(&[&[2_000, 5, 5], &[]]), []);
    }

    #[test]
    fn a_larger_site_gets_more_and_a_busy_one_nothing() {
        let (mut hosts, units) = mesh(&[&[100; 8], &[]]);
        hosts[1].total.memory *= 3.0;
        assert_eq!(plan(hosts.clone(), units.clone()).len(), 6);
        hosts[1].taken.cpu = 900.0;
        assert_eq!(plan(hosts, units), []);
    }

    #[test]
    fn replicas_part_and_never_gather() {
        let replicas_of = |sites: &[&[u32]]| {
            let (hosts, mut units) = mesh(sites);
            for unit in &mut units {
                unit.fleet = (unit.uses.memory < 200.0).then(|| (None, "web".to_owned()));
                unit.targets.retain(|_| unit.fleet.is_some());
            }
            plan(hosts, units)
        };
        assert_eq!(replicas_of(&[&[100, 100], &[500]]), [(1, 1)]);
        assert_eq!(replicas_of(&[&[100, 500], &[100]]), []);
    }
}
