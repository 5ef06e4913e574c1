//! Brings containers back from a backup in a store. Each is first created stopped, so that the ledger has all members of a group
//! before the first of them runs.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use godwit_oci::member::SHM;
use godwit_protocol::{Address, ContainerId};

use super::Containers;
use super::group::all;
use super::kept_volumes::kept_name;
use crate::ErrorKind;
use crate::blocking::on_thread;
use crate::disk::{remove_tree, sync};
use crate::migration::saved::Unpacked;
use crate::tree_move::{copy, exchange, move_tree};

impl Containers {
    pub(super) async fn create_from_files(
        &self,
        saved: Arc<Unpacked>,
        unnamed: Vec<(String, PathBuf)>,
    ) -> Result<(), ErrorKind> {
        let deploy = &saved.spec.deploy;
        deploy.check()?;
        self.forget_absent_members(deploy).await?;
        self.create(&saved.spec, Some(saved.dir.path().to_owned())).await?;
        let filled = async {
            let found = self.expect(deploy.container).await?;
            for (at, tree) in &unnamed {
                let lacking = || ErrorKind::Unsupported(format!("the new container has no volume at {at}"));
                let (_, directory) = found.volumes.iter().find(|(its, _)| its == at).ok_or_else(lacking)?;
                remove_tree(directory).await.map_err(ErrorKind::io("empty", directory))?;
                move_tree(tree, directory).await?;
            }
            self.adopt_volumes(&found, deploy).await?;
            self.leave_stopped(&saved).await
        };
        let Err(cause) = filled.await else { return Ok(()) };
        let _ = self.remove_and_free_address(deploy.container).await;
        Err(cause)
    }

    pub(super) async fn resume_created(&self, saved: Vec<(Arc<Unpacked>, Address)>) -> Result<(), ErrorKind> {
        let members: Vec<_> = saved.iter().map(|(member, _)| member).collect();
        let former: Vec<_> = saved.iter().map(|(_, address)| *address).collect();
        let resumed = async {
            for member in &members {
                self.lay_out_shared_shm(Arc::clone(member)).await?;
                self.hold_packets(member.spec.deploy.address).await?;
            }
            self.resume_saved(&members, &former).await
        };
        let resumed = resumed.await;
        if resumed.as_ref().is_err_and(|cause| !cause.is_unclear()) {
            for container in members.iter().map(|member| member.spec.deploy.container) {
                self.end_starts(container).await?;
                self.work_dir(container).clear();
            }
            self.hold_loopback(&members.iter().map(|member| &member.spec.deploy).collect::<Vec<_>>(), false).await?;
        }
        all(members.iter().map(|member| self.let_packets_in(&member.spec))).await?;
        for one in &resumed? {
            self.finish_restore(one).await;
        }
        Ok(())
    }

    async fn lay_out_shared_shm(&self, member: Arc<Unpacked>) -> Result<(), ErrorKind> {
        let shm = self.shared_shm(member.spec.deploy.container)?.filter(|_| member.info.volumes == [SHM]);
        on_thread(move || member.lay_out_volumes(shm.as_slice())).await
    }

    pub(super) async fn exchange_found_volume(
        &self,
        container: ContainerId,
        name: String,
        tree: PathBuf,
        aside: PathBuf,
    ) -> Result<bool, ErrorKind> {
        let found = self.expect(container).await?;
        let deploy = found.spec()?.deploy;
        let volume = found.volumes.iter().find(|(at, _)| kept_name(&deploy, at).as_ref() == Some(&name));
        let Some((_, own)) = volume.cloned() else { return Ok(false) };
        on_thread(move || exchange(&tree, &own, &aside)).await?;
        self.enclose(container, &found.id).await.map(|()| true)
    }

    pub(super) async fn copy_transient_files(&self, container: ContainerId, to: PathBuf) -> Result<(), ErrorKind> {
        let Some(found) = self.find(container).await? else { return Ok(()) };
        let layer = self.engine.find_layer(&found).await?;
        on_thread(move || {
            let spec = found.spec()?;
            DirBuilder::new().recursive(true).mode(0o700).create(&to).map_err(ErrorKind::io("create", &to))?;
            spec.write(&to)?;
            copy(&layer, &to.join("layer"))?;
            let unnamed = found.volumes.iter().filter(|(at, _)| kept_name(&spec.deploy, at).is_none());
            for (number, (at, volume)) in (1..).zip(unnamed) {
                copy(volume, &to.join(format!("volume{number}{:.60}", at.replace('/', "-"))))?;
            }
            sync(&[to])
        })
        .await
    }
}
