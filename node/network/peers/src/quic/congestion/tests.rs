//! Runs the controller against a model of a bottleneck, in virtual time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const PACKET: u64 = 1200;
const RUN: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
struct Path {
    mbit: u64,
    round_trip_ms: u64,
    buffer_ms: u64,
    loss: f64,
}

const RADIO: Path = Path { mbit: 20, round_trip_ms: 60, buffer_ms: 1000, loss: 0.02 };

/// What the senders got of the last half of a run.
#[derive(Debug)]
struct Outcome {
    /// Each sender's share of the link.
    shares: Vec<f64>,
    mean_queue_ms: f64,
    /// The part of the packets that overran the buffer.
    dropped: f64,
}

/// Sends from `senders` controllers, paced as quinn does. `later` replaces the path after a quarter of the run.
fn run(first: Path, later: Path, senders: usize) -> Outcome {
    let (start, mut random) = (Instant::now(), StdRng::seed_from_u64(1));
    let mut flows = vec![(DelayBased::new(start), 0, start, Duration::from_millis(first.round_trip_ms)); senders];
    let (mut news, mut free_at, mut now) = (BinaryHeap::new(), start, start);
    let (mut delivered, mut sent, mut dropped, mut queued) = (vec![0.0; senders], 0.0, 0.0, 0.0);
    while now < start + RUN {
        let (path, counts) = (if now < start + RUN / 4 { first } else { later }, f64::from(now > start + RUN / 2));
        while let Some(Reverse((_, flow, sent_at, is_lost))) =
            news.peek().copied().filter(|Reverse(it): &Reverse<(Instant, usize, Instant, bool)>| it.0 <= now)
        {
            news.pop();
            let (controller, in_flight, _, round_trip) = &mut flows[flow];
            *in_flight -= PACKET;
            if is_lost {
                controller.on_congestion_event(now, sent_at, false, PACKET);
            } else {
                controller.acknowledged(now, sent_at, PACKET, false);
                *round_trip = (*round_trip * 7 + (now - sent_at)) / 8;
                delivered[flow] += counts;
            }
        }
        for (flow, (controller, in_flight, due, round_trip)) in flows.iter_mut().enumerate() {
            while *in_flight + PACKET <= controller.window() && *due <= now {
                let pause = round_trip.mul_f64(0.8 * PACKET as f64 / controller.window() as f64);
                (*in_flight, *due) = (*in_flight + PACKET, (*due).max(now - Duration::from_millis(1)) + pause);
                let queue = free_at.saturating_duration_since(now);
                let overruns = queue > Duration::from_millis(path.buffer_ms);
                if !overruns {
                    free_at = now + queue + Duration::from_nanos(PACKET * 8000 / path.mbit);
                }
                let known = free_at + Duration::from_millis(path.round_trip_ms);
                news.push(Reverse((known, flow, now, overruns || random.random_bool(path.loss))));
                sent += counts;
                dropped += counts * f64::from(overruns);
                queued += counts * queue.as_secs_f64() * 1000.0;
            }
        }
        now += Duration::from_micros(250);
    }
    let capacity = later.mbit as f64 * 1e6 / 8.0 * RUN.as_secs_f64() / 2.0 / PACKET as f64;
    let shares = delivered.iter().map(|packets| packets / capacity).collect();
    Outcome { shares, mean_queue_ms: queued / sent, dropped: dropped / sent }
}

#[test]
fn a_lossy_link_is_filled_and_its_buffer_is_not() {
    for loss in [0.0, 0.02, 0.08] {
        let path = Path { loss, ..RADIO };
        let outcome = run(path, path, 1);
        assert!(outcome.shares[0] > 0.93 - loss && outcome.mean_queue_ms < 40.0, "{loss}: {outcome:?}");
    }
}

#[test]
fn a_short_buffer_is_not_flooded() {
    let path = Path { buffer_ms: 3, loss: 0.0, ..RADIO };
    let outcome = run(path, path, 1);
    assert!(outcome.shares[0] > 0.85 && outcome.dropped < 0.12, "{outcome:?}");
}

#[test]
fn the_window_follows_a_path_that_changes() {
    for later in [Path { mbit: 4, ..RADIO }, Path { mbit: 100, ..RADIO }, Path { round_trip_ms: 200, ..RADIO }] {
        let outcome = run(RADIO, later, 1);
        assert!(outcome.shares[0] > 0.85 && outcome.mean_queue_ms < later.round_trip_ms as f64, "{outcome:?}");
    }
}

#[test]
fn several_transfers_share_a_link_and_build_no_long_queue() {
    let outcome = run(RADIO, RADIO, 4);
    assert!(outcome.shares.iter().all(|share| *share > 0.05) && outcome.mean_queue_ms < 150.0, "{outcome:?}");
}
