//! Limits failed sign-ins and registrations, by source address and by user name.

use std::collections::BTreeMap;
use std::net::IpAddr;

use godwit_protocol::{Millis, Time};

use crate::connections::host_of;
use crate::error::{ApiProblem, Kind};

const WINDOW: Millis = Millis(300_000);

/// Attempts in a window. One address cannot lock a user out at other addresses.
const OF_ADDRESS: u32 = 10;
const OF_USER: u32 = 50;

/// Counters in memory. While all are in use, other addresses and names wait.
const COUNTERS_MAX: usize = 16_384;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Address(IpAddr),
    User(String),
}

/// The start of each subject's window, and its attempts since.
#[derive(Debug, Default)]
pub struct Attempts(BTreeMap<Subject, (Time, u32)>);

fn subjects(from: Option<IpAddr>, user: Option<&str>) -> impl Iterator<Item = (Subject, u32)> + Clone {
    let host = from.map(host_of);
    let user = user.map(|name| (Subject::User(name.chars().take(64).collect()), OF_USER));
    host.map(|host| (Subject::Address(host), OF_ADDRESS)).into_iter().chain(user)
}

impl Attempts {
    /// Counts an attempt before it is made, so that concurrent ones count too.
    pub fn begin(&mut self, now: Time, from: Option<IpAddr>, user: Option<&str>) -> Result<(), ApiProblem> {
        self.0.retain(|_, (since, _)| *since <= now && now.since(*since) < WINDOW);
        let wait = |(subject, most): (Subject, u32)| match self.0.get(&subject) {
            Some((since, count)) => (*count >= most).then(|| WINDOW.minus(now.since(*since))),
            None => (self.0.len() >= COUNTERS_MAX).then_some(WINDOW),
        };
        if let Some(wait) = subjects(from, user).filter_map(wait).max() {
            return Err(ApiProblem::new(Kind::TooMany, "there were too many attempts")
                .remedy(format!("try again in {} s", wait.0.div_ceil(1000))));
        }
        subjects(from, user).for_each(|(subject, _)| self.0.entry(subject).or_insert((now, 0)).1 += 1);
        Ok(())
    }

    /// Takes back an attempt that has succeeded. Earlier failures still count.
    pub fn succeed(&mut self, from: Option<IpAddr>, user: Option<&str>) {
        for (subject, _) in subjects(from, user) {
            self.0.entry(subject).and_modify(|(_, count)| *count = count.saturating_sub(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(text: &str) -> Option<IpAddr> {
        text.parse().ok()
    }

    #[test]
    fn an_address_waits_for_the_end_of_its_window_and_others_do_not() {
        let (mut attempts, now) = (Attempts::default(), Time(1));
        (0..OF_ADDRESS).for_each(|n| attempts.begin(now, from(&format!("2001:db8::{n}")), Some("ana")).unwrap());
        assert_eq!(attempts.begin(now, from("2001:db8::ff"), Some("bo")).unwrap_err().kind, Kind::TooMany);
        attempts.begin(now, from("192.0.2.1"), Some("ana")).unwrap();
        attempts.begin(now.after(WINDOW), from("2001:db8::ff"), Some("ana")).unwrap();
    }

    #[test]
    fn guesses_from_many_addresses_count_against_the_user_and_successes_do_not() {
        let (mut attempts, now) = (Attempts::default(), Time(1));
        for n in 0..OF_USER {
            attempts.begin(now, from("192.0.2.200"), Some("ana")).unwrap();
            attempts.succeed(from("192.0.2.200"), Some("ana"));
            attempts.begin(now, from(&format!("192.0.2.{n}")), Some("ana")).unwrap();
        }
        assert!(attempts.begin(now, from("192.0.2.99"), Some("ana")).is_err());
    }
}
