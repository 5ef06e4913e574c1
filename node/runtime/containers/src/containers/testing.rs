//! A test double for [`Engine`]: it has one container, in the state that a test sets, and refuses every change.

use std::any::Any;
use std::fs::File;
use std::future::pending;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::BoxStream;
use godwit_dataplane::tunnel::Tunnel;
use godwit_dataplane::{Range, Routes};
use godwit_protocol::{Bytes, ContainerId, ImageId, MeshId};
use parking_lot::Mutex;

use super::Containers;
use crate::config::{Config, EngineKind};
use crate::engine::{Container, Engine, Starting, UsageCounters};
use crate::logs::output::Output;
use crate::migration::warm::WarmStore;
use crate::spec::tests::spec;
use crate::{ErrorKind, Layered, LogLine, Logs, Spec, State};

#[derive(Clone)]
pub struct Idle {
    pub found: Container,
    /// It is starting the container, and answers nothing about it.
    pub is_starting: bool,
    /// Somebody has removed the container.
    pub is_gone: bool,
}

/// The container of [`spec`], whose address is not one of this mesh: no test touches the machine's routes.
pub fn containers(directory: &Path, state: State) -> Containers {
    let range = Range { network: Ipv4Addr::new(192, 0, 2, 0), prefix: 24, six: Ipv6Addr::UNSPECIFIED };
    let firewall = godwit_dataplane::Firewall::new(range);
    let found = Container {
        was_oom_killed: false,
        id: "here".into(),
        state,
        pid: None,
        started_at: String::new(),
        upper: Some(directory.join("upper")),
        merged: Some(directory.join("merged")),
        volumes: Vec::new(),
        log: directory.join("log"),
        spec: Some(spec().to_json().unwrap()),
    };
    let config = Config {
        state: directory.join("state"),
        run: directory.to_owned(),
        criu: PathBuf::new(),
        mesh: MeshId([1; 32]),
        range,
        tunnel: Tunnel::new().0,
        firewall: firewall.clone(),
    };
    Containers {
        kind: EngineKind::Runc,
        devices: Default::default(),
        hooks: Default::default(),
        engine: Arc::new(Idle { found, is_starting: false, is_gone: false }),
        sleepers: super::Sleepers::open(&config),
        config,
        routes: Routes::open(range).unwrap().with_firewall(&firewall),
        pending_starts: Default::default(),
        precopies: Mutex::default(),
        early_precopies: Mutex::default(),
        outgoing: Mutex::default(),
        incoming: Mutex::default(),
        cpu_samples: Mutex::default(),
        held_addresses: Mutex::default(),
        warm: WarmStore::default(),
        gate: None,
        projects: Default::default(),
        baselines: Default::default(),
        image_book: Default::default(),
        ports: None,
        api_sockets: crate::api_socket::ApiSockets::new(directory),
        inits: Default::default(),
        sessions: Default::default(),
        takeovers: Mutex::default(),
        terms: Mutex::default(),
        fences: super::fence::Fences::new(Path::new("/nonexistent")),
    }
}

impl Containers {
    pub fn idle(&self) -> &Idle {
        (&*self.engine as &dyn Any).downcast_ref().unwrap()
    }

    /// A task that already has the engine does not see the change.
    pub fn idle_mut(&mut self) -> &mut Idle {
        self.engine = Arc::new(self.idle().clone());
        (Arc::get_mut(&mut self.engine).unwrap() as &mut dyn Any).downcast_mut().unwrap()
    }
}

/// Implements [`Engine`] with the methods in braces, and with refusals for those that no test asks for.
macro_rules! implement_engine {
    ({ $($methods:tt)* } $($name:ident($($argument:ty),*) -> $answer:ty;)*) => {
        #[async_trait]
        impl Engine for Idle {
            $($methods)*

            $(async fn $name(&self, $(_: $argument),*) -> Result<$answer, ErrorKind> {
                Err(ErrorKind::Unsupported(stringify!($name).into()))
            })*
        }
    };
}

implement_engine! {
    {
        async fn ids(&self, _: Option<ContainerId>) -> Result<Vec<(ContainerId, String)>, ErrorKind> {
            let only = (self.found.spec()?.deploy.container, self.found.id.clone());
            Ok((!self.is_gone).then_some(only).into_iter().collect())
        }

        async fn inspect(&self, _: &str) -> Result<Container, ErrorKind> {
            if self.is_starting {
                pending::<()>().await;
            }
            Ok(self.found.clone())
        }

        async fn enter(&self, _: &Container) -> Result<Starting, ErrorKind> {
            Ok(tokio::spawn(pending()))
        }

        async fn adopt(&self, _: &str) {}

        fn replay_to(&self, _: &Container, _: [File; 2]) -> Result<Output, ErrorKind> {
            Err(ErrorKind::Unsupported("replay_to".into()))
        }

        fn bundle(&self, _: &Container) -> Result<PathBuf, ErrorKind> {
            Err(ErrorKind::Unsupported("bundle".into()))
        }

        fn records(&self, _: &Container) -> Result<PathBuf, ErrorKind> {
            Err(ErrorKind::Unsupported("records".into()))
        }

        fn drain(&self, _: &[File], _: &Path) -> io::Result<()> {
            Ok(())
        }
    }

    create(&Spec) -> String;
    start(&Container) -> ();
    stop(&Container) -> ();
    pause(&str, bool) -> ();
    remove(&str) -> ();
    clear(&Container) -> ();
    obtain_image(&str) -> ImageId;
    has_image(ImageId) -> bool;
    image_size(ImageId) -> u64;
    images() -> Vec<Layered>;
    save_image(ImageId, PathBuf) -> ();
    load_image(ImageId, PathBuf) -> ();
    add_image(PathBuf, Option<String>) -> (ImageId, Vec<String>);
    can_enter() -> ();
    connect(&Container, u32) -> ();
    settle(&str) -> ();
    logs(&Container, Logs) -> BoxStream<'static, Result<LogLine, ErrorKind>>;
    usage() -> Vec<UsageCounters>;
    memory_of(&str) -> Bytes;
}
