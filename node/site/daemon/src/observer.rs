//! `godwit follow`: keeps a verified copy of the ledger, as a member without a vote, an engine or an API.
//!
//! As on any site, each block is verified before it is stored: its certificate, the rules, and the resulting state
//! root.
//! Invariant: it sends no vote, record or capacity.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use godwit_config::storage::genesis;
use godwit_config::{Config, LedgerLimit};
use godwit_containers::systemd::watchdog::{self, Watchdog};
use godwit_daemon_core::gossip::{announce, first_sequence, software};
use godwit_daemon_core::history::History;
use godwit_daemon_core::replica::{Ledger, Left};
use godwit_daemon_core::stop_signals::StopSignals;
use godwit_ledger::recover::Accepted;
use godwit_ledger::replica::{Input, LedgerMessage, Unfollowed};
use godwit_net::{Endpoint, NetConfig, NetEvent};
use godwit_options::clock::now;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::neighbourhood::summary_period;
use godwit_protocol::version::{Announcement, BoundedHistory};
use godwit_protocol::{Hash, SiteId, Time};
use serde::Serialize;
use tracing::{debug, info, warn};

/// A follower's progress in the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Followed {
    /// The height of the follower's last block.
    pub height: u64,
    /// The time of the last block.
    pub time: Time,
    /// The hash of the last block's header.
    pub tip: Hash,
    /// The number of connected members.
    pub peers: usize,
    /// The height of the last recovery of a lost quorum that the ledger continues through.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_recovery: Option<u64>,
}

struct Follower {
    me: SiteId,
    ledger: Ledger,
    net: Endpoint,
    epoch: u64,
}

/// Follows the ledger until SIGINT, SIGTERM or the height `until`. Calls `told` at the start and whenever the progress changes.
///
/// # Errors
/// Fails if the follower cannot start, if the replica meets a fatal error, if the site is or becomes a validator, or at a
/// recovery of a lost quorum.
pub async fn follow(
    config: Config,
    until: Option<u64>,
    told: &mut (dyn FnMut(&Followed) + Send),
) -> anyhow::Result<Followed> {
    follow_accepting(config, until, Accepted::default(), told).await
}

/// As [`follow`], also through accepted recoveries. The error at any other is its `Break`.
pub async fn follow_accepting(
    mut config: Config,
    until: Option<u64>,
    accepted: Accepted,
    told: &mut (dyn FnMut(&Followed) + Send),
) -> anyhow::Result<Followed> {
    let mut signals = StopSignals::listen().context("listen for signals")?;
    godwit_os::deadline::set_scale(config.deadline_scale);
    watchdog::allow_transition();
    let founding = genesis::load(&config.genesis)?;
    // A follower exists to be audited, so "auto" keeps all blocks, whatever their size.
    config.retain.take_if(|_| config.validators_retain_all);
    if config.retain.is_none() && config.ledger_limit == LedgerLimit::Auto {
        config.ledger_limit = LedgerLimit::None;
    }
    let (mut ledger, key) = Ledger::open(&config, &founding)?;
    ledger.accept(accepted);
    ledger.retention.lack_store();
    let (net, mut heard) = Endpoint::start(NetConfig {
        key: key.clone(),
        mesh: founding.mesh(),
        listen: config.net.listen,
        peers: config.net.peers,
        mdns: config.net.mdns,
        reach: config.net.reach,
    })?;
    let epoch = ledger.state().membership_epoch();
    let mut follower = Follower { me: SiteId::from(key.verifying_key()), ledger, net, epoch };
    follower.check_voteless()?;
    if follower.ledger.state().member(&follower.me).is_none() {
        warn!(site = %follower.me, "this site is not a member of mesh {}: waiting to be admitted", founding.body.name);
    }
    follower.ledger.keep_needed(&follower.net);
    follower.admit();
    follower.step(Input::Start)?;

    let mut announcing = tokio::time::interval(config.net.gossip);
    let mut sequence = first_sequence(&config.data_dir, now());
    let (mut announced, mut last) = (None, follower.progress());
    let (mut unfollowed, mut watchdog) = (None, Watchdog::arm());
    told(&last);
    while until.is_none_or(|until| last.height < until) {
        watchdog.feed();
        let input = tokio::select! {
            () = signals.recv() => break,
            _ = announcing.tick() => {
                if announced.is_none_or(|at: Instant| at.elapsed() >= follower.announcement_period()) {
                    (sequence, announced) = (sequence + 1, Some(Instant::now()));
                    announce(&follower.net, &key, Announcement { sequence, attributes: follower.attributes() })?;
                }
                if let Err(error) = tokio::task::block_in_place(|| follower.ledger.retention.prune()) {
                    warn!(?error, "cannot delete old blocks");
                }
                None
            }
            Some(event) = heard.recv() => heed(event),
            Some(timer) = std::future::poll_fn(|context| follower.ledger.poll_timer(context)) => Some(Input::Timer(timer)),
        };
        if let Some(input) = input {
            // A step blocks on disk writes, so let tokio move its other tasks off this thread.
            tokio::task::block_in_place(|| follower.step(input))?;
        }
        follower.ledger.keep_needed(&follower.net);
        let progress = follower.progress();
        if progress != last {
            told(&progress);
            last = progress;
        }
        let before = std::mem::replace(&mut unfollowed, follower.ledger.replica().unfollowed());
        match unfollowed {
            Some(Unfollowed::Unaccepted(at)) if until.is_none_or(|until| last.height < until) => {
                follower.net.shutdown().await;
                return Err(at.into());
            }
            Some(Unfollowed::QuorumHeard(at)) if unfollowed != before => {
                warn!(height = %at.height, "not following a recovery while a quorum of the former validators is connected");
            }
            _ => {}
        }
    }
    info!(height = last.height, "stopping");
    follower.net.shutdown().await;
    Ok(last)
}

/// Converts a network event to a replica input. Returns `None` for events that a follower ignores.
fn heed(event: NetEvent) -> Option<Input> {
    match event {
        NetEvent::Connected(site) => Some(Input::Connected(site)),
        NetEvent::Disconnected(site) => Some(Input::Disconnected(site)),
        NetEvent::Ledger { from, bytes } => match LedgerMessage::decode(&bytes) {
            Ok(message) => Some(Input::Message { from, message }),
            Err(error) => {
                debug!(from = %from.short(), %error, "a malformed ledger message");
                None
            }
        },
        NetEvent::Record(_)
        | NetEvent::Capacity(_)
        | NetEvent::Announcement(_)
        | NetEvent::Summary { .. }
        | NetEvent::Word { .. }
        | NetEvent::Report(_)
        | NetEvent::Refused { .. } => None,
    }
}

impl Follower {
    fn step(&mut self, input: Input) -> anyhow::Result<()> {
        for effect in self.ledger.step(now(), input) {
            if let Some(Left::Committed(_) | Left::Adopted) = self.ledger.perform(&self.net, effect)? {
                let state = self.ledger.state();
                debug!(height = %state.height(), "followed");
                let epoch = state.membership_epoch();
                // Check before performing further effects: the new state may have made this site a validator.
                self.check_voteless()?;
                if std::mem::replace(&mut self.epoch, epoch) != epoch {
                    self.admit();
                }
            }
        }
        Ok(())
    }

    /// The shortest interval between announcements. In a large mesh they reach everybody, so they are as rare as summaries.
    fn announcement_period(&self) -> Duration {
        let state = self.ledger.state();
        Duration::from_millis(state.neighbourhood_bound().map_or(0, |_| summary_period(state.member_count()).0))
    }

    fn attributes(&self) -> Attributes {
        let attributes = Attributes::default().with(&software());
        if self.ledger.is_archive() { attributes } else { attributes.with(&BoundedHistory) }
    }

    fn check_voteless(&self) -> anyhow::Result<()> {
        let votes = self.ledger.state().validators().contains(&self.me);
        ensure!(!votes, "this site is a validator of the mesh and must vote: start it with `godwit run`");
        Ok(())
    }

    fn admit(&mut self) {
        self.ledger.admit(&self.net, &mut History::default());
    }

    fn progress(&self) -> Followed {
        let state = self.ledger.state();
        let peers = self.net.connected().iter().filter(|site| state.member(site).is_some()).count();
        let last_recovery = state.last_recovery().map(|last| last.height.0);
        Followed { height: state.height().0, time: state.time(), tip: state.tip(), peers, last_recovery }
    }
}
