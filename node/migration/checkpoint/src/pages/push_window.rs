//! Flow control for pushes: keeps enough pages in flight to fill the link, and few enough that a fault never waits long
//! behind them.
//!
//! The window grows while pushes return about as fast as the fastest so far, and shrinks when they begin to queue. That
//! bounds the queueing delay of a fault at any link rate.
//!
//! Invariant: reads no clock; the caller passes the time.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::page_size;

/// The most pages in one push request.
pub(super) const PUSH: u64 = 64;
/// The smallest window, in pages: two pushes, so that the second is requested while the first is in flight.
const WINDOW_MIN: u64 = 2 * PUSH;
/// The largest window, in pages: 32 MiB, which fills 10 Gbit/s at a round trip of 25 ms.
pub(super) const WINDOW_MAX: u64 = 8192;
/// The queueing delay allowed for pushes. A fault waits this much longer than on an idle link.
const QUEUE: Duration = Duration::from_millis(2);

#[derive(Debug)]
struct Push {
    pid: i32,
    address: u64,
    pages: u64,
    missing: u64,
    asked: Instant,
}

/// The pushes in flight, and the window that limits their pages.
#[derive(Debug)]
pub(super) struct PushWindow {
    window: u64,
    under_way: u64,
    pushes: VecDeque<Push>,
    fastest: Option<Duration>,
}

impl PushWindow {
    pub fn new() -> Self {
        Self { window: WINDOW_MIN, under_way: 0, pushes: VecDeque::new(), fastest: None }
    }

    /// Whether another push may be requested, given that `kept` received pages still wait to be filled.
    pub fn allows(&self, kept: u64) -> bool {
        self.under_way + PUSH <= self.window.min(WINDOW_MAX.saturating_sub(kept))
    }

    pub fn asked(&mut self, pid: i32, address: u64, pages: u64, now: Instant) {
        self.under_way += pages;
        self.pushes.push_back(Push { pid, address, pages, missing: pages, asked: now });
    }

    /// Records the arrival of pages and adjusts the window. Returns how many of them a push had requested.
    pub fn arrived(&mut self, pid: i32, address: u64, pages: u64, now: Instant) -> u64 {
        let end = address + pages * page_size();
        let mut pushed = 0;
        for push in self.pushes.iter_mut().filter(|push| push.pid == pid) {
            let from = address.max(push.address);
            let to = end.min(push.address + push.pages * page_size());
            if from >= to {
                continue;
            }
            let part = ((to - from) / page_size()).min(push.missing);
            // A single page may have skipped the queue for a fault, so only a push's first longer reply measures the delay.
            if part > 1 && push.missing == push.pages {
                let took = now.saturating_duration_since(push.asked);
                let fastest = self.fastest.map_or(took, |fastest| fastest.min(took));
                self.fastest = Some(fastest);
                let queued = took > fastest + QUEUE;
                self.window = if queued { self.window - self.window / 8 } else { self.window + PUSH };
                self.window = self.window.clamp(WINDOW_MIN, WINDOW_MAX);
            }
            push.missing -= part;
            pushed += part;
        }
        self.under_way -= pushed;
        self.pushes.retain(|push| push.missing > 0);
        pushed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pages in flight once the window has settled, on a link with `page_us` for each page and a latency of `delay_us`.
    fn settled(page_us: u64, delay_us: u64) -> u64 {
        let (mut push_window, start, mut address) = (PushWindow::new(), Instant::now(), 0);
        let (mut now, mut free, mut wire) = (0, 0, VecDeque::new());
        let at = |us| start + Duration::from_micros(us);
        for _ in 0..20_000 {
            while push_window.allows(0) {
                push_window.asked(1, address, PUSH, at(now));
                free = (now + delay_us).max(free) + PUSH * page_us;
                wire.push_back((address, free));
                address += PUSH * page_size();
            }
            let (arrived, when) = wire.pop_front().unwrap();
            now = when;
            assert_eq!(push_window.arrived(1, arrived, PUSH, at(now)), PUSH);
        }
        push_window.under_way
    }

    #[test]
    fn what_is_under_way_fits_the_link() {
        // At 1 Gbit/s a page takes 34 us. The window covers the latency, 2 ms of queue, and the push that overshoots.
        for (page_us, delay_us) in [(34, 200), (34, 10_000), (340, 200), (4, 1000)] {
            let (pages, least) = (settled(page_us, delay_us), delay_us / page_us);
            let most = WINDOW_MIN.max((delay_us + 2 * 2000 + 2 * PUSH * page_us) / page_us + 2 * PUSH);
            assert!(pages + PUSH >= least.min(WINDOW_MAX) && pages <= most, "{page_us} {delay_us}: {pages}");
        }
    }

    #[test]
    fn what_could_not_be_filled_takes_its_room_from_what_is_asked_for() {
        let mut push_window = PushWindow::new();
        assert!(push_window.allows(WINDOW_MAX - PUSH) && !push_window.allows(WINDOW_MAX));
        push_window.asked(1, 0, PUSH, Instant::now());
        assert!(push_window.allows(0) && !push_window.allows(WINDOW_MAX - PUSH));
    }

    #[test]
    fn pages_that_faults_asked_for_do_not_count() {
        let (mut push_window, now) = (PushWindow::new(), Instant::now());
        push_window.asked(1, 0x10_000, PUSH, now);
        assert_eq!(push_window.arrived(1, 0x1000, 1, now), 0);
        assert_eq!(push_window.arrived(2, 0x10_000, 1, now), 0);
        assert_eq!(push_window.arrived(1, 0x10_000, 1, now), 1);
        assert_eq!((push_window.arrived(1, 0x10_000 + page_size(), PUSH, now), push_window.under_way), (PUSH - 1, 0));
    }
}
