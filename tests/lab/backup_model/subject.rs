//! The container, service or fleet of one seed: its names, and the commands that create and remove it.

use godwit_tests::chance::Chance;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Container,
    Service,
    /// A service at every site. The model follows the member at s2.
    EverySite,
    /// A service with two replicas, which can be protected and has no volume.
    Replicas,
}

pub struct Subject {
    pub kind: Kind,
    pub project: String,
    /// The name of the container or fleet.
    pub name: String,
    /// The container that the model follows.
    pub member: String,
    pub volume: Option<String>,
    version: usize,
}

impl Subject {
    pub fn new(seed: u64) -> Self {
        let (project, name) = (format!("p{seed}"), format!("p{seed}-app"));
        let volume = format!("{project}_data");
        let (kind, member, volume) = match seed % 5 {
            0 => (Kind::Container, name.clone(), Some(volume)),
            1 | 4 => (Kind::Service, name.clone(), Some(volume)),
            2 => (Kind::EverySite, format!("{name}-s2"), Some(format!("{volume}-s2"))),
            _ => (Kind::Replicas, format!("{name}-2"), None),
        };
        Self { kind, project, name, member, volume, version: 0 }
    }

    pub const fn is_fleet(&self) -> bool {
        matches!(self.kind, Kind::EverySite | Kind::Replicas)
    }

    /// The content of `/root/subject.yaml`.
    pub fn compose_file(&self) -> String {
        let keys = match self.kind {
            Kind::Container | Kind::Service => "volumes: [data:/d]",
            Kind::EverySite => {
                "volumes: [data:/d], ports: ['9000:9000'], deploy: { mode: global, update_config: { parallelism: 0 } }"
            }
            Kind::Replicas => "deploy: { replicas: 2 }",
        };
        let idle = "image: shell, entrypoint: [sleep, infinity], stop_signal: SIGKILL, mem_limit: 32m, restart: unless-stopped";
        format!("volumes: {{ data: }}\nservices:\n  app: {{ {idle}, environment: [V=$V], {keys} }}\n")
    }

    /// The command that creates it, or that applies it again if it exists.
    pub fn apply(&mut self, exists: bool, chance: &mut Chance) -> String {
        let way = chance.index(3);
        self.version += usize::from(way == 0);
        let Self { project, name, version, .. } = &*self;
        let recreate = if exists && way == 1 { " --force-recreate" } else { "" };
        match self.kind {
            Kind::Container if exists && way == 1 => format!("godwit rollback {name}"),
            Kind::Container if exists => format!("godwit update {name} -e V={version}"),
            Kind::Container => crate::alone::deploy(name, &format!("--restart unless-stopped -v {project}_data:/d")),
            _ => format!("V={version} godwit apply -p {project} -f /root/subject.yaml{recreate}"),
        }
    }

    pub fn down(&self, with_volume: bool) -> String {
        let Self { project, name, .. } = self;
        match (self.kind, with_volume) {
            (Kind::Container, false) => format!("godwit rm --force {name}"),
            (Kind::Container, true) => format!("godwit rm --force {name}; godwit volume rm {project}_data"),
            (_, false) => format!("godwit down -p {project}"),
            (_, true) => format!("godwit down -p {project} --volumes"),
        }
    }
}
