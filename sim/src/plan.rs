//! The plan of a run: its sites, containers, faults and Byzantine behaviours, all drawn from its seed.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use godwit_protocol::Millis;
use godwit_protocol::container::Mode;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use crate::byzantine::Behaviour;

/// The smallest mesh that tolerates a fault.
pub const FEWEST: usize = 4;

/// A run is prolonged to this many times its length, its faults abating, until enough containers were handed over: under the
/// worst faults few are.
pub const PATIENCE: u64 = 12;

/// Handoffs of a run as its seed draws it.
pub const HANDOFFS: u64 = 5;

/// From this seed up to the [`ALONE_SEEDS`], a mesh sets its `neighbours` so low that it has outgrown them.
pub const BOUNDED_SEEDS: u64 = 1_000_000_000;

/// From this seed up to the [`FLEET_SEEDS`], a mesh is small and has one operator. Its sites work alone, pass their seats on, and
/// recover a lost quorum.
pub const ALONE_SEEDS: u64 = 2_000_000_000;

/// From this seed up to the [`SLEEP_SEEDS`], an operator defines, scales, updates and removes fleets.
pub const FLEET_SEEDS: u64 = 3_000_000_000;

/// From this seed up to the [`REBOOT_SEEDS`], containers sleep and wake. Those of odd seeds are protected.
pub const SLEEP_SEEDS: u64 = 4_000_000_000;

/// From this seed up to the [`STRANGER_SEEDS`], sites reboot in turn, and drained containers return.
pub const REBOOT_SEEDS: u64 = 5_000_000_000;

/// From this seed up to the [`WRITE_SEEDS`], a member writes well-formed lies against the operator of all other sites.
pub const STRANGER_SEEDS: u64 = 6_000_000_000;

/// From this seed on, protected containers sync writes, and their replies wait for their standbys.
pub const WRITE_SEEDS: u64 = 7_000_000_000;

/// In each billion seeds, those from this one on have early handoffs.
pub const EARLY_SEEDS: u64 = 500_000_000;

/// One run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Draws everything.
    pub seed: u64,
    /// How many sites.
    pub sites: usize,
    /// How many of them are validators at first. For the [`ALONE_SEEDS`], how many the mesh keeps by itself: it begins with one.
    pub validators: usize,
    /// How many containers.
    pub containers: usize,
    /// Whether the containers are protected. Machines then lose power, and clocks drift.
    pub protected: bool,
    /// What goes wrong.
    pub faults: Faults,
    /// How long everything is on its way, where nothing goes wrong; else some ms, drawn for each.
    pub delay: Option<Millis>,
    /// Which sites lie, and how.
    pub liars: Vec<(usize, Behaviour)>,
    /// How long operators, clients and faults are at it.
    pub active: Millis,
    /// They go on until so many containers were handed over, but no longer than [`PATIENCE`] times as long.
    pub handoffs: u64,
    /// How long all is quiet and whole afterwards; by then everything must have settled.
    pub settle: Millis,
}

/// Chances in ten thousand, each for one occasion of its kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// A site's process dies before it performs an effect.
    pub crash: u32,
    /// A direct word, a record or a replica's message is lost.
    pub loss: u32,
    /// It arrives twice.
    pub twice: u32,
    /// It takes seconds.
    pub late: u32,
    /// A task fails.
    pub task: u32,
    /// A task takes thirty times as long.
    pub slow: u32,
    /// Each second: a site is cut off, in both directions or in one.
    pub cut: u32,
    /// Each second: the sites are parted into two sides, of which perhaps neither has a quorum.
    pub split: u32,
    /// Each second: a site's disk is full for a while.
    pub full: u32,
    /// Each second: a site's host is lost for good, if the mesh can bear it.
    pub lose: u32,
    /// Each second: the validators change.
    pub change: u32,
    /// How far clocks are off, in ms either way.
    pub skew: u32,
    /// A crash comes in the middle of a write: the write-ahead log ends at any byte.
    pub torn: u32,
    /// A link, in one direction, carries little: what is sent waits for what was sent before.
    pub thin: u32,
    /// Each second: a site's clock jumps by seconds, and is set right after a while.
    pub jump: u32,
    /// Each second: a site's operator gives it another key.
    pub rotate: u32,
    /// Each second: a site's ledger is damaged, and its operator has it fetched anew.
    pub rebuild: u32,
}

impl Faults {
    /// Nothing goes wrong.
    pub const NONE: Self = Self {
        crash: 0,
        loss: 0,
        twice: 0,
        late: 0,
        task: 0,
        slow: 0,
        cut: 0,
        split: 0,
        full: 0,
        lose: 0,
        change: 0,
        skew: 0,
        torn: 0,
        thin: 0,
        jump: 0,
        rotate: 0,
        rebuild: 0,
    };

    /// Everything goes wrong now and then.
    pub const ALL: Self = Self {
        crash: 15,
        loss: 300,
        twice: 300,
        late: 300,
        task: 800,
        slow: 500,
        cut: 300,
        split: 60,
        full: 100,
        lose: 40,
        change: 200,
        skew: 90,
        torn: 5_000,
        thin: 1_000,
        jump: 100,
        rotate: 100,
        rebuild: 60,
    };

    /// A mixture of its own for each seed, so that each kind of fault also occurs alone and at its worst.
    #[must_use]
    pub fn drawn(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0xfa17);
        let mut some = |most: u32| if dice.chance(5_000) { dice.rate(most) } else { 0 };
        Self {
            crash: some(60),
            loss: some(1_500),
            twice: some(1_500),
            late: some(1_500),
            task: some(3_000),
            slow: some(3_000),
            cut: some(800),
            split: some(300),
            full: some(400),
            lose: some(200),
            change: some(800),
            skew: some(100),
            torn: some(10_000),
            thin: some(5_000),
            jump: some(300),
            rotate: some(300),
            rebuild: some(200),
        }
    }

    /// The storm abates a little.
    pub fn ease(&mut self) {
        for (_, chance) in self.named() {
            *chance = *chance * 9 / 10;
        }
    }

    /// Each by the name that the command line knows it by.
    pub fn named(&mut self) -> [(&'static str, &mut u32); 17] {
        [
            ("crash", &mut self.crash),
            ("loss", &mut self.loss),
            ("twice", &mut self.twice),
            ("late", &mut self.late),
            ("task", &mut self.task),
            ("slow", &mut self.slow),
            ("cut", &mut self.cut),
            ("split", &mut self.split),
            ("full", &mut self.full),
            ("lose", &mut self.lose),
            ("change", &mut self.change),
            ("skew", &mut self.skew),
            ("torn", &mut self.torn),
            ("thin", &mut self.thin),
            ("jump", &mut self.jump),
            ("rotate", &mut self.rotate),
            ("rebuild", &mut self.rebuild),
        ]
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut faults = *self;
        let set: Vec<String> = faults
            .named()
            .into_iter()
            .filter(|(_, chance)| **chance > 0)
            .map(|(name, chance)| format!("{name}={chance}"))
            .collect();
        f.write_str(if set.is_empty() { "none".to_owned() } else { set.join(",") }.as_str())
    }
}

impl FromStr for Faults {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut faults = Self::NONE;
        for part in text.split(',').filter(|part| !part.is_empty() && *part != "none") {
            let bad = || {
                format!("`{part}` is not a fault (crash, loss, ...) with a probability per 10,000, such as crash=15")
            };
            let (name, chance) = part.split_once('=').ok_or_else(bad)?;
            let chance = chance.parse().ok().filter(|chance| *chance <= 10_000).ok_or_else(bad)?;
            let field = faults.named().into_iter().find(|(known, _)| *known == name);
            *field.ok_or_else(bad)?.1 = chance;
        }
        Ok(faults)
    }
}

impl Plan {
    /// Whether the sites begin with the last release and its rules, and are upgraded one by one during the faults. In the other runs
    /// the mesh begins at the newest rules.
    #[must_use]
    pub const fn upgrades(&self) -> bool {
        // The seed modulo 9 selects the kinds of fleets.
        if self.has_fleets() { self.seed % 4 == 2 } else { self.seed < ALONE_SEEDS && self.seed % 3 == 2 }
    }

    /// The value that operators give the mesh's `neighbours`, for one of the [`BOUNDED_SEEDS`].
    pub(crate) const fn neighbours(&self) -> Option<u64> {
        if self.seed < BOUNDED_SEEDS || self.seed >= ALONE_SEEDS { None } else { Some(2 + self.seed / 3 % 3) }
    }

    /// Whether its seed is one of the [`ALONE_SEEDS`].
    pub(crate) const fn works_alone(&self) -> bool {
        self.seed >= ALONE_SEEDS && self.seed < FLEET_SEEDS
    }

    /// Whether its seed is one of the [`FLEET_SEEDS`]. A run with protected containers has no fleets.
    pub(crate) const fn has_fleets(&self) -> bool {
        self.seed >= FLEET_SEEDS && self.seed < SLEEP_SEEDS && !self.protected
    }

    /// Whether its seed is one of the [`EARLY_SEEDS`].
    pub(crate) const fn has_early_handoffs(&self) -> bool {
        self.seed % (2 * EARLY_SEEDS) >= EARLY_SEEDS
    }

    /// The mode of a stateful container. With early handoffs, four runs in five have only one that allows them.
    pub(crate) const fn mode(&self, usual: Mode) -> Mode {
        match self.seed % 5 {
            1 | 2 if self.has_early_handoffs() => Mode::Hybrid,
            3 | 4 if self.has_early_handoffs() => Mode::PreCopy,
            _ => usual,
        }
    }

    pub(crate) const fn has_sleepers(&self) -> bool {
        self.seed >= SLEEP_SEEDS && self.seed < REBOOT_SEEDS
    }

    /// Whether its seed is one of the [`REBOOT_SEEDS`]. A run with protected containers has no reboots in turn.
    pub(crate) const fn has_reboots(&self) -> bool {
        self.seed >= REBOOT_SEEDS && self.seed < STRANGER_SEEDS && !self.protected
    }

    /// Whether its seed is one of the [`STRANGER_SEEDS`]. The stranger and the site that is removed are no validators, and no other
    /// site lies.
    pub(crate) const fn has_stranger(&self) -> bool {
        self.seed >= STRANGER_SEEDS && self.sites >= self.validators + 2 && self.liars.is_empty() && !self.protected
    }

    /// Whether its seed is one of the [`WRITE_SEEDS`].
    pub(crate) const fn syncs_writes(&self) -> bool {
        self.seed >= WRITE_SEEDS && self.protected
    }

    /// Whether its stranger tries to fill the mesh's fleets or profiles. That takes as long as dozens of other runs.
    pub(crate) const fn floods_whole_table(&self) -> bool {
        self.seed % 500 == 100
    }

    /// Of a seed, with all else at its usual and nobody lying.
    #[must_use]
    pub fn new(seed: u64, faults: Faults) -> Self {
        Self {
            seed,
            sites: 5,
            validators: 4,
            containers: 4,
            protected: false,
            faults,
            delay: None,
            liars: Vec::new(),
            active: Millis(120_000),
            handoffs: 0,
            settle: Millis(400_000),
        }
    }

    /// Everything as the seed draws it: 4 to 7 sites, or 7 to 10 for the [`BOUNDED_SEEDS`], of which some may lie.
    #[must_use]
    pub fn drawn(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x9_1a45);
        if seed >= WRITE_SEEDS {
            return Self::drawn_protected(seed, &mut dice, true);
        }
        if seed >= STRANGER_SEEDS {
            return Self::drawn_with_stranger(seed);
        }
        if seed >= REBOOT_SEEDS {
            return Self::drawn_with_reboots(seed, &mut dice);
        }
        if seed >= SLEEP_SEEDS {
            return Self::drawn_protected(seed, &mut dice, seed % 2 == 1);
        }
        if seed >= FLEET_SEEDS {
            return Self::drawn_with_fleets(seed, &mut dice);
        }
        if seed >= ALONE_SEEDS {
            return Self::drawn_alone(seed, &mut dice);
        }
        let sites = FEWEST + dice.index(4);
        let validators = FEWEST + dice.index(sites - FEWEST + 1);
        let (sites, validators) =
            if seed < BOUNDED_SEEDS { (sites, validators) } else { (sites + 3, validators.min(5)) };
        let containers = 3 + dice.index(4);
        let plan = Self {
            sites,
            validators,
            containers,
            active: Millis(60_000),
            handoffs: HANDOFFS,
            ..Self::new(seed, Faults::drawn(seed))
        };
        if dice.chance(5_000) { plan.with_liars(&mut dice) } else { plan }
    }

    /// 4 or 5 sites, of which none lies, and three containers that may be protected.
    fn drawn_protected(seed: u64, dice: &mut Dice, protected: bool) -> Self {
        // With few other faults the ledger goes on, and most outages end in a takeover.
        let faults = if seed % 4 == 1 { Faults { crash: 1, ..Faults::NONE } } else { Faults::drawn(seed) };
        Self { sites: 4 + dice.index(2), containers: 3, protected, active: Millis(60_000), ..Self::new(seed, faults) }
    }

    /// 2 to 6 sites, of which none lies: three validators tolerate no liar. One run in seven has protected containers.
    fn drawn_alone(seed: u64, dice: &mut Dice) -> Self {
        let sites = *dice.pick(&[2, 3, 3, 3, 4, 4, 5, 5, 6]);
        let (validators, protected) = (sites.min(3 + dice.index(2)), sites > 2 && seed.is_multiple_of(7));
        // Blackouts and wrong clocks come on top, and the ledger must go on between them.
        let mut faults = Faults::drawn(seed);
        faults.named().into_iter().for_each(|(_, chance)| *chance /= 3);
        let faults = Faults { crash: faults.crash.max(1), lose: 3 * faults.lose, change: 0, rotate: 0, ..faults };
        Self { sites, validators, containers: 2 + dice.index(3), protected, ..Self::new(seed, faults) }
    }

    /// 5 or 6 sites, of which none lies, and one container beside the fleets.
    fn drawn_with_fleets(seed: u64, dice: &mut Dice) -> Self {
        // The faults that are aimed at members come on top, and a rollout takes dozens of blocks.
        let mut faults = Faults::drawn(seed);
        faults.named().into_iter().for_each(|(_, chance)| *chance /= 3);
        let faults = Faults { crash: (faults.crash / 3).max(1), ..faults };
        Self { sites: 5 + dice.index(2), containers: 1, active: Millis(70_000), ..Self::new(seed, faults) }
    }

    /// 2 to 5 sites, of which none lies, and two or three containers.
    fn drawn_with_reboots(seed: u64, dice: &mut Dice) -> Self {
        // A round takes dozens of blocks, and stops at its first failure.
        let mut faults = Faults::drawn(seed);
        faults.named().into_iter().for_each(|(_, chance)| *chance /= 4);
        let (sites, validators) = *dice.pick(&[(2, 2), (3, 3), (3, 3), (3, 3), (4, 3), (4, 4), (4, 4), (5, 4)]);
        Self { sites, validators, containers: 2 + dice.index(2), active: Millis(45_000), ..Self::new(seed, faults) }
    }

    /// Three validators, a site that is removed, and the stranger. The one container stays where it is.
    fn drawn_with_stranger(seed: u64) -> Self {
        // The lies take effect only while the ledger goes on.
        let mut faults = Faults::drawn(seed);
        faults.named().into_iter().for_each(|(_, chance)| *chance /= 4);
        let plan = Self { sites: 5, validators: 3, containers: 1, ..Self::new(seed, faults) };
        Self { active: Millis(if plan.floods_whole_table() { 45_000 } else { 15_000 }), ..plan }
    }

    /// Fewer than a third of the validators lie, and any number of the others.
    #[must_use]
    fn with_liars(mut self, dice: &mut Dice) -> Self {
        let most = tolerated(self.validators);
        let mut validators = 0;
        for site in 0..self.sites {
            let votes = site < self.validators;
            if dice.chance(5_000) && (!votes || validators < most) {
                validators += usize::from(votes);
                let lies_as_neighbour = self.neighbours().is_some() && dice.chance(5_000);
                let behaviour =
                    if lies_as_neighbour { Behaviour::LyingNeighbour } else { *dice.pick(Behaviour::IN_ANY_MESH) };
                self.liars.push((site, behaviour));
            }
        }
        self
    }
}

/// How many of so many validators may be faulty.
#[must_use]
pub const fn tolerated(validators: usize) -> usize {
    validators.saturating_sub(1) / 3
}

/// As arguments of `godwit-sim`, to be run again.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let liars: Vec<String> = self.liars.iter().map(|(site, lie)| format!("{}@{site}", lie.name())).collect();
        let liars = if liars.is_empty() { "none".to_owned() } else { liars.join(",") };
        write!(
            f,
            "--seed {} --sites {} --validators {} --containers {} --seconds {} --handoffs {} --faults {} --liars {liars}{}{}",
            self.seed,
            self.sites,
            self.validators,
            self.containers,
            self.active.0 / 1_000,
            self.handoffs,
            self.faults,
            self.delay.map_or_else(String::new, |delay| format!(" --delay {}", delay.0)),
            if self.protected { " --protected" } else { "" },
        )
    }
}

/// The one source of chance.
#[derive(Debug)]
pub struct Dice(ChaCha8Rng);

impl Dice {
    /// From a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    /// True this often in ten thousand.
    pub fn chance(&mut self, of_ten_thousand: u32) -> bool {
        of_ten_thousand > 0 && self.0.random_range(0..10_000) < of_ten_thousand
    }

    /// From 0 to below `bound`; 0 for a bound of 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.random_range(0..bound.max(1))
    }

    /// From 0 to below `bound`; 0 for a bound of 0.
    pub fn index(&mut self, bound: usize) -> usize {
        self.0.random_range(0..bound.max(1))
    }

    /// From 0 to below `bound`.
    fn rate(&mut self, bound: u32) -> u32 {
        self.0.random_range(0..bound.max(1))
    }

    /// A span of time within a range of ms.
    pub fn span(&mut self, range: Range<u64>) -> Millis {
        Millis(self.0.random_range(range))
    }

    /// One of them.
    ///
    /// # Panics
    /// If there are none.
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> &'a T {
        &of[self.index(of.len())]
    }

    /// Bytes that nobody can guess.
    pub fn bytes<const N: usize>(&mut self) -> [u8; N] {
        self.0.random()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_read_as_they_are_printed() {
        for faults in [Faults::NONE, Faults::ALL, Faults::drawn(7), Faults::drawn(8)] {
            assert_eq!(faults.to_string().parse(), Ok(faults));
        }
        for bad in ["crash", "crash=x", "crash=10001", "cash=5"] {
            assert!(bad.parse::<Faults>().is_err_and(|why| why.contains(bad)), "{bad}");
        }
    }

    #[test]
    fn never_a_third_of_the_validators_lie() {
        for seed in 0..500 {
            let plan = Plan::drawn(seed);
            let liars = plan.liars.iter().filter(|(site, _)| *site < plan.validators).count();
            assert!(liars * 3 < plan.validators && plan.validators <= plan.sites, "{plan}");
        }
    }
}
