//! Tells a member's restart from a second machine that runs with its key.
//!
//! Each process draws an incarnation. A new one counts as a restart at once. A dead process cannot connect, so an incarnation
//! that connects again after its successor has appeared proves that there are two. One is kept, and its rival is refused.
//!
//! Invariant: uses no socket or clock; the time is an argument.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;

/// The incarnations that are remembered of one member.
const SEEN_MAX: usize = 4;

/// The address of an instance that was alone for this long counts as known.
const ESTABLISHED: Duration = Duration::from_secs(60);

/// The rival is accepted when the kept instance has been away for this long. That one redials within a second.
const KEPT_AWAY: Duration = Duration::from_secs(10);

/// A conflict ends when the rival has been away for this long: more than twice the longest wait between its dials.
const RIVAL_AWAY: Duration = Duration::from_secs(45);

/// A process of a member, as it identified itself on one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Instance {
    pub incarnation: String,
    /// None behind a relay.
    pub address: Option<IpAddr>,
    /// Whether this site had that address for the member.
    pub is_at_known_address: bool,
    /// When the connection was established.
    pub connected: Instant,
}

/// Two running instances of one member.
#[derive(Debug)]
pub(crate) struct Conflict {
    pub kept: Instance,
    pub rival: Instance,
    kept_seen: Instant,
    rival_seen: Instant,
}

/// The instances of one member.
#[derive(Debug, Default)]
pub(crate) struct Instances {
    /// Each with the time at which it first identified itself, the latest last.
    seen: Vec<(Instance, Instant)>,
    conflict: Option<Conflict>,
}

impl Instances {
    pub fn conflict(&self) -> Option<&Conflict> {
        self.conflict.as_ref()
    }

    pub fn is_rival(&self, incarnation: &str) -> bool {
        self.conflict.as_ref().is_some_and(|conflict| conflict.rival.incarnation == incarnation)
    }

    /// Notes that an instance has identified itself.
    pub fn identified(&mut self, instance: Instance, now: Instant) {
        if let Some(conflict) = &mut self.conflict {
            if conflict.kept.incarnation == instance.incarnation {
                conflict.kept_seen = now;
                return;
            }
            if conflict.rival.incarnation == instance.incarnation {
                conflict.rival_seen = now;
                return;
            }
            // One of the two has restarted. If the rival still runs, it is the newcomer again.
            self.seen.retain(|(seen, _)| seen.incarnation != conflict.rival.incarnation);
            self.conflict = None;
        }
        let Some(index) = self.seen.iter().position(|(seen, _)| seen.incarnation == instance.incarnation) else {
            self.seen.push((instance, now));
            self.seen.drain(..self.seen.len().saturating_sub(SEEN_MAX));
            return;
        };
        let Some((later, appeared)) = self.seen[index + 1..].last().cloned() else { return };
        if instance.connected <= appeared {
            return;
        }
        let (earlier, since) = self.seen[index].clone();
        let keeps_earlier =
            earlier.is_at_known_address || !later.is_at_known_address || appeared.duration_since(since) >= ESTABLISHED;
        let (kept, rival) = if keeps_earlier { (earlier, later) } else { (later, earlier) };
        self.conflict = Some(Conflict { kept, rival, kept_seen: now, rival_seen: now });
    }

    /// Ends a conflict once either instance has gone. `connected` is the incarnation that this site is connected to.
    pub fn review(&mut self, connected: Option<&str>, now: Instant) {
        let Some(conflict) = &mut self.conflict else { return };
        if connected == Some(conflict.kept.incarnation.as_str()) {
            conflict.kept_seen = now;
        }
        let gone = if now.duration_since(conflict.kept_seen) > scaled(KEPT_AWAY) {
            &conflict.kept
        } else if now.duration_since(conflict.rival_seen) > scaled(RIVAL_AWAY) {
            &conflict.rival
        } else {
            return;
        };
        self.seen.retain(|(seen, _)| seen.incarnation != gone.incarnation);
        self.conflict = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Instances connect at these seconds. One whose name is in upper case is at a known address.
    fn after(start: Instant, connections: &[(&str, u64)]) -> Instances {
        let mut instances = Instances::default();
        for (name, second) in connections {
            let connected = start + Duration::from_secs(*second);
            let is_at_known_address = name.chars().all(char::is_uppercase);
            let instance = Instance { incarnation: (*name).to_owned(), address: None, is_at_known_address, connected };
            instances.identified(instance, connected);
        }
        instances
    }

    fn kept(connections: &[(&str, u64)]) -> Option<String> {
        after(Instant::now(), connections).conflict.map(|conflict| conflict.kept.incarnation)
    }

    #[test]
    fn restarts_are_no_conflict_at_any_address() {
        assert_eq!(kept(&[("A", 0), ("A", 1), ("b", 2), ("b", 3), ("C", 4), ("C", 5)]), None);
        assert_eq!(kept(&[("A", 0), ("b", 2), ("A", 1)]), None, "a late answer on a connection of the dead process");
    }

    #[test]
    fn of_two_running_instances_the_one_at_the_known_address_is_kept_and_else_the_first() {
        assert_eq!(kept(&[("A", 0), ("b", 1), ("A", 2)]).as_deref(), Some("A"));
        assert_eq!(kept(&[("b", 0), ("A", 1), ("b", 2)]).as_deref(), Some("A"));
        assert_eq!(kept(&[("a", 0), ("b", 1), ("a", 2)]).as_deref(), Some("a"));
        assert_eq!(kept(&[("a", 0), ("B", 100), ("a", 101)]).as_deref(), Some("a"), "it has moved long ago");
    }

    #[test]
    fn a_restart_during_a_conflict_is_accepted() {
        assert_eq!(kept(&[("A", 0), ("b", 1), ("A", 2), ("C", 3)]), None);
        assert_eq!(kept(&[("A", 0), ("b", 1), ("A", 2), ("C", 100), ("b", 101), ("C", 102)]).as_deref(), Some("C"));
    }

    #[test]
    fn the_rival_is_refused_only_while_the_kept_instance_is_there() {
        let start = Instant::now();
        let mut instances = after(start, &[("A", 0), ("b", 1), ("A", 2)]);
        instances.review(Some("A"), start + Duration::from_secs(30));
        assert!(instances.is_rival("b") && !instances.is_rival("A"));
        instances.review(None, start + Duration::from_secs(31) + scaled(KEPT_AWAY));
        assert!(!instances.is_rival("b"));
    }
}
