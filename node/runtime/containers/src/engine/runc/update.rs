//! Sets a container's directory aside during an update, and changes the limits of a container that exists.

use std::fs;

use godwit_protocol::ContainerId;

use super::bundle::{PERIOD_US, counts_swap};
use super::container_dir::{CONTAINER, RAN, clear};
use super::{Runc, mount};
use crate::blocking::on_thread;
use crate::disk::{read_json, write_json_synced};
use crate::engine::{ASIDE, Container};
use crate::{Deploy, ErrorKind, Spec, State};

impl Runc {
    pub(super) async fn rename_aside(&self, found: &Container, is_aside: bool) -> Result<(), ErrorKind> {
        let id = found.id.trim_end_matches(ASIDE);
        let (own, aside) = (self.directory(id), self.directory(&format!("{id}{ASIDE}")));
        if let (true, State::Ended { code }) = (is_aside, found.state) {
            fs::write(own.join(RAN), code.to_string()).map_err(ErrorKind::io("write into", &own))?;
        }
        self.end(id).await?;
        on_thread(move || {
            let (from, to) = if is_aside { (own, aside) } else { (aside, own) };
            mount::unmount(&from)?;
            if !to.join(CONTAINER).exists() {
                // A container that was half made or half removed.
                clear(&to)?;
            }
            fs::rename(&from, &to).map_err(ErrorKind::io("move", &from))
        })
        .await
    }

    pub(super) fn look_aside(&self, container: ContainerId) -> Result<Option<Container>, ErrorKind> {
        let id = format!("{container}{ASIDE}");
        if !self.directory(&id).join(CONTAINER).exists() {
            return Ok(None);
        }
        self.look(&id).map(|found| Some(Container { id, ..found }))
    }

    pub(super) async fn change_limits(&self, found: &Container, spec: &Spec) -> Result<(), ErrorKind> {
        if found.state == State::Running {
            let Deploy { cpu, memory, .. } = spec.deploy.within(&self.config.site_limits(spec.deploy.container)?);
            let [quota, memory] = [u64::from(cpu.0) * u64::from(PERIOD_US) / 1000, memory.0]
                .map(|limit| if limit == 0 { "-1".to_owned() } else { limit.to_string() });
            let swap = if counts_swap() { format!(" --memory-swap={memory}") } else { String::new() };
            let command = format!("update --cpu-period={PERIOD_US} --cpu-quota={quota} --memory={memory}{swap}");
            let arguments: Vec<&str> = command.split(' ').collect();
            self.runc(&arguments, &found.id, None).await?;
        }
        let (file, spec) = (self.directory(&found.id).join(CONTAINER), Some(spec.to_json()?));
        on_thread(move || write_json_synced(&file, &Container { spec, ..read_json(&file)?.ok_or(ErrorKind::Absent)? }))
            .await
    }
}
