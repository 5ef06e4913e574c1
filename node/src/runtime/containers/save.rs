//! Takes a checkpoint of a container that goes on running: for its standby, or for a backup.
//!
//! Invariant: memory and files are read in one freeze, so they are of one instant.
//! Invariant: the freeze waits for the network only when more has changed than the sender buffers.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::Tree;
use godwit_checkpoint::inventory::{Carried, Databases, failures};
use godwit_checkpoint::saved::FrozenMemory;
use godwit_layer::Moment;
use godwit_pack::{Id, write_directory};
use godwit_protocol::container::Kind;
use godwit_protocol::{ContainerId, Time};
use oci_spec::runtime::Spec as Bundle;
use tokio::runtime::Handle;

use super::checkpoint_dir::{self, IMAGES};
use super::fence::Fences;
use super::freeze::{check_space, dump_of, still_left_out};
use super::{Config, Containers, config_files};
use crate::clock::now;
use crate::error::chain;
use crate::runtime::blocking::on_thread;
use crate::runtime::disk::write_json;
use crate::runtime::engine::{Container, Engine};
use crate::runtime::migration::dump::BriefDump;
use crate::runtime::migration::preflight;
use crate::runtime::migration::process::Init;
use crate::runtime::migration::saved::{INFO, Saved, SavedInfo, Saver, SaverState};
use crate::runtime::network::Routes;
use crate::runtime::{ErrorKind, NextHop, Spec, State};

impl<E: Engine> Containers<E> {
    pub(super) async fn save_into(
        &self,
        container: ContainerId,
        saver: Saver,
        dir: PathBuf,
        with_memory: bool,
    ) -> Result<Saved, ErrorKind> {
        let found = self.expect(container).await?;
        match found.state {
            _ if self.is_frozen(container) => return Err(ErrorKind::Frozen),
            State::Ended { code } => return Err(ErrorKind::AlreadyRan { code }),
            State::Prepared | State::Absent => return Err(ErrorKind::NotRunning),
            State::Running => {}
        }
        let (spec, init) = (found.spec()?, Init::of(found.pid.ok_or(ErrorKind::NotRunning)?)?);
        let (engine, config, routes) = (self.engine.clone(), self.config.clone(), self.routes.clone());
        let job = SaveJob { engine, config, routes, fences: self.fences.clone(), found, spec, init, dir };
        on_thread(move || {
            let saved = job.run(&mut saver.lock(), with_memory);
            let _ = godwit_disk::remove_tree(&job.dir);
            saved
        })
        .await
    }
}

/// One checkpoint. Its methods block.
struct SaveJob<E> {
    engine: E,
    config: Config,
    routes: Routes,
    fences: Fences,
    found: Container,
    spec: Spec,
    init: Init,
    dir: PathBuf,
}

/// The instant of a freeze, its duration, and the memory that was read in it.
type Captured = (Time, Duration, Option<FrozenMemory>);

impl<E: Engine> SaveJob<E> {
    fn run(&self, saver: &mut SaverState, with_memory: bool) -> Result<Saved, ErrorKind> {
        saver.sender.begin().map_err(ErrorKind::Pack)?;
        self.describe()?;
        let (taken, frozen, memory) = match self.spec.deploy.kind {
            Kind::Stateless => (now(), Duration::ZERO, None),
            Kind::Stateful => {
                saver.catch_up(self.init, &self.found.trees()?, with_memory)?;
                if with_memory { self.capture_all(saver) } else { self.capture_files(saver) }?
            }
        };
        let root = assemble(saver, &self.dir, memory.as_ref()).map_err(ErrorKind::Pack)?;
        Ok(Saved { root, taken, frozen })
    }

    fn describe(&self) -> Result<(), ErrorKind> {
        let stdio = (self.spec.deploy.kind == Kind::Stateful).then(|| self.engine.stdio(&self.found)).transpose()?;
        let volumes = self.found.volumes.iter().map(|(at, _)| at.clone()).collect();
        describe(&self.config, &self.spec, &SavedInfo { volumes, stdio, exit_code: None }, &self.dir)
    }

    /// The right to freeze the container. One container of a site is frozen for a checkpoint at a time.
    fn turn(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, ErrorKind> {
        let turn = self.fences.pausing.blocking_lock();
        if self.fences.is_paused(self.spec.deploy.container) { Err(ErrorKind::NoLease) } else { Ok(turn) }
    }

    fn capture_files(&self, saver: &mut SaverState) -> Result<Captured, ErrorKind> {
        let (_turn, container, tokio) = (self.turn()?, self.spec.deploy.container, Handle::current());
        saver.sender.defer();
        let began = Instant::now();
        let paused = tokio.block_on(self.fences.pause(&self.engine, container, &self.found));
        let (taken, read) = (now(), paused.and_then(|()| saver.round_of_files(Moment::Stopped)));
        tokio.block_on(self.fences.unpause(&self.engine, container, Some(&self.found)))?;
        read.map(|_| (taken, began.elapsed(), None))
    }

    fn capture_all(&self, saver: &mut SaverState) -> Result<Captured, ErrorKind> {
        let (init, deploy, mut databases) = (self.init, &self.spec.deploy, Databases::default());
        preflight::refuse(preflight::patiently(|| {
            Ok([preflight::own_obstacles(init, deploy.memory_bound(), &mut databases)?, failures(&Tree::of(init.pid)?)]
                .concat())
        })?)?;
        check_space(&self.dir)?;
        let (images, work) = (self.dir.join(IMAGES), self.dir.join("work"));
        fs::create_dir(&work).map_err(ErrorKind::io("create", &work))?;
        let bundle =
            Bundle::load(self.engine.bundle(&self.found)?).map_err(|error| ErrorKind::Unsupported(chain(&error)))?;

        let _turn = self.turn()?;
        let dump = dump_of(&bundle, init, images.clone(), work)?;
        let (external, dump) = (dump.external.clone(), BriefDump::ready(&self.config.criu, dump)?);
        saver.sender.defer();
        let SaverState { sender, memory: Some(memory), trees, is_tracking, .. } = saver else {
            return Err(ErrorKind::NotRunning);
        };
        if *is_tracking {
            memory.round(sender).map_err(ErrorKind::Pack)?;
        }
        memory.prepare_freeze(sender);

        let (began, taken) = (Instant::now(), now());
        let route = |next_hop| Handle::current().block_on(self.routes.set(deploy.address, next_hop));
        let captured = route(NextHop::Nowhere).and_then(|()| {
            dump.run(|tree| {
                still_left_out(&bundle, init, &external)?;
                let carried = Carried::take(tree, &mut databases)?;
                trees.iter_mut().try_for_each(|tree| tree.round(sender, Moment::Stopped).map(drop))?;
                Ok((carried, memory.capture(sender, tree, &images).map_err(ErrorKind::Pack)?))
            })
        });
        route(NextHop::Here)?;
        let (frozen, (carried, memory)) = (began.elapsed(), captured?);
        checkpoint_dir::write_carried(&self.dir, &carried)?;
        Ok((taken, frozen, Some(memory)))
    }
}

/// Writes the files that describe a container into a new directory.
pub(super) fn describe(config: &Config, spec: &Spec, info: &SavedInfo, dir: &Path) -> Result<(), ErrorKind> {
    checkpoint_dir::begin(dir)?;
    spec.write(dir)?;
    config_files::send(config, &spec.deploy, dir)?;
    write_json(&dir.join(INFO), info)
}

/// Sends the rest of a checkpoint, for which the container need not be frozen, and returns the root.
pub(super) fn assemble(saver: &mut SaverState, dir: &Path, frozen: Option<&FrozenMemory>) -> io::Result<Id> {
    let SaverState { sender, memory, trees, .. } = saver;
    sender.flush()?;
    let trees = trees.iter_mut().map(|tree| tree.finish(sender)).collect::<io::Result<_>>()?;
    let mut children = vec![write_directory(sender, dir)?, sender.node(&[], trees)?];
    if let Some((memory, frozen)) = memory.as_ref().zip(frozen) {
        children.extend([write_directory(sender, &dir.join(IMAGES))?, memory.finish(sender, frozen)?]);
    }
    sender.node(&[], children)
}
