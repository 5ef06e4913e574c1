//! The problems of volumes that are lost, or that two sites have.

use std::collections::BTreeMap;

use godwit_api::view::Problem;
use godwit_ledger::state::State;
use godwit_protocol::volume::VolumeId;

use super::tell;
use crate::snapshot::Snapshot;

impl Snapshot {
    pub(crate) fn judge_volumes(&self) -> Vec<Problem> {
        self.twin_volumes().chain(self.lost_volumes()).collect()
    }

    /// A problem for each volume here whose name a container at another site uses. Only a mesh of earlier rules lets that happen.
    fn twin_volumes(&self) -> impl Iterator<Item = Problem> {
        let state = &self.state;
        let own = state.containers_of(&self.me).flat_map(|(id, _)| state.volumes_of(id).map(move |name| (id, name)));
        own.filter_map(|(own, volume)| {
            let id = VolumeId::new(State::name_scope(state.home(own).as_ref()), volume);
            let other = state.volume_users(&id).find(|user| !self.is_own(user))?;
            let (own, other) = (self.history.container(own), self.history.container(&other));
            Some(tell(
                format!("{own} here and {other} at another site each have a volume `{volume}`, with different data"),
                "copy one's data out with `godwit cp`, and deploy that container again with another volume",
            ))
        })
    }

    /// A problem for each site with which volumes of this operator's default tenant were lost.
    fn lost_volumes(&self) -> impl Iterator<Item = Problem> {
        let (state, mut lost) = (&self.state, BTreeMap::<_, Vec<_>>::new());
        let scopes = state
            .operator_of(&self.me)
            .map_or_else(|| state.volume_scopes(None), |key| state.operator_scopes(key, None));
        for kept in
            state.volumes_kept_in(&scopes, None).into_iter().filter(|it| it.is_live() && state.is_volume_lost(it))
        {
            lost.entry(kept.entry.site).or_default().push(kept.name());
        }
        lost.into_iter().map(|(site, names)| {
            tell(
                format!("these volumes were lost with {}: {}", self.history.site(&site), names.join(", ")),
                "restore them with `godwit backup restore`, or free their names with `godwit volume give-up`",
            )
        })
    }
}
