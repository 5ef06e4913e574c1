//! Describes a membership change to the operator who approves it, and checks that a quorum remains.

use godwit_api::view::{MembersView, SiteView};
use godwit_ledger::quorum::Quorum;
use godwit_protocol::SiteId;
use godwit_protocol::record::membership::{Change, MAX_VALIDATORS, Member, Role};

/// Number of blocks by which a new validator may lag without a warning: one catch-up batch.
pub(super) const LAG_MAX: u64 = 64;

/// The consequences of a change, from the local site's view of the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangePreview {
    /// A description of the change for the operator.
    pub what: String,
    /// Why the mesh could not commit after the change.
    pub fatal: Option<String>,
    /// Warnings to show to the operator before the approval.
    pub warnings: Vec<String>,
    /// The warning that a new validator has not caught up.
    pub lagging: Option<String>,
}

impl ChangePreview {
    /// Previews a change, given the current members and the local view of their connections and heights.
    pub fn of(change: &Change, mesh: &MembersView, sites: &[SiteView]) -> Self {
        let members = &mesh.members;
        let name = |site: &SiteId| {
            let member = members.iter().find(|member| member.site == *site);
            member.map_or_else(|| site.short(), |member| format!("{} ({})", member.name, site.short()))
        };
        let known = |site: &SiteId| members.iter().find(|member| member.site == *site);
        let mut after: Vec<SiteId> =
            members.iter().filter(|member| member.role == Role::Validator).map(|member| member.site).collect();
        let (before, mut lagging) = (after.len(), None);
        let description = match change {
            Change::Put(member) => {
                after.retain(|site| *site != member.site);
                if member.role == Role::Validator {
                    after.push(member.site);
                    lagging = not_caught_up(member, sites);
                }
                let (who, role) = (format!("{} ({})", member.name, member.site.short()), role(member.role));
                match known(&member.site) {
                    None => format!("admit {who} as {role}"),
                    Some(now) if now.role != member.role => format!("make {who}, now {}, {role}", self::role(now.role)),
                    Some(now) if now == member => format!("readmit {who} as {role}"),
                    Some(_) => format!("change the name or the addresses of {who}"),
                }
            }
            Change::Remove(site) if known(site).is_none() => {
                format!("retire the containers that {} has left behind", site.short())
            }
            Change::Remove(site) => {
                after.retain(|validator| validator != site);
                format!("remove {} from the mesh", name(site))
            }
            Change::Rotate(rotation) => {
                let (old, new) = (rotation.body.old, rotation.author);
                for validator in after.iter_mut().filter(|validator| **validator == old) {
                    *validator = new;
                }
                format!("rotate the key of {} to {}", name(&old), new.short())
            }
        };
        // A rotated key connects only after the change commits, so the old key's connection stands in for it.
        let is_connected = |site: &SiteId| {
            let seen = match change {
                Change::Rotate(rotation) if rotation.author == *site => rotation.body.old,
                _ => *site,
            };
            sites.iter().any(|view| view.site == seen && (view.local || view.connected))
        };
        let present = after.iter().filter(|site| is_connected(site)).count();
        let operator_of = |site: &SiteId| sites.iter().find(|view| view.site == *site)?.operator;
        let has_one_operator =
            after.iter().all(|site| operator_of(site).is_some() && operator_of(site) == operator_of(&after[0]));
        let quorum = match after.len() {
            of if mesh.two_thirds_suffice && has_one_operator => Quorum::two_thirds(of),
            of => Quorum::above_two_thirds(of),
        };
        let validators = match after.len() {
            now if now == before => String::new(),
            now => format!("{BEFORE_COUNT}{now} validate, of which {} must agree", quorum.needed()),
        };
        let mut warnings: Vec<String> = lagging.iter().cloned().collect();
        if after.len() > 1 && quorum.spare() == 0 && after.len() < before {
            warnings.push(format!("{} validators commit only while all of them are up", after.len()));
        }
        Self { what: description + &validators, fatal: fatal(quorum, present), warnings, lagging }
    }
}

/// Separates a change from the resulting number of validators in [`ChangePreview::what`].
const BEFORE_COUNT: &str = "; then ";

/// A proposal's description without the resulting number of validators, which holds only if no other change commits first.
#[must_use]
pub fn without_count(what: &str) -> &str {
    what.rsplit_once(BEFORE_COUNT).map_or(what, |(change, _)| change)
}

fn fatal(quorum: Quorum, present: usize) -> Option<String> {
    let validators = quorum.validators();
    if validators == 0 {
        return Some("it leaves no validator".to_owned());
    }
    if validators > MAX_VALIDATORS {
        return Some(format!("it makes {validators} validators; the limit is {MAX_VALIDATORS}"));
    }
    (!quorum.is_met(present))
        .then(|| format!("of the {validators} that would validate, this site sees {present}: too few for a quorum"))
}

fn not_caught_up(member: &Member, sites: &[SiteView]) -> Option<String> {
    let here = sites.iter().find(|view| view.local)?.height?;
    let name = &member.name;
    match sites.iter().find(|view| view.site == member.site) {
        None => Some(format!("{name} has no copy of the ledger yet: admit it as member first, then promote it")),
        Some(view) if !view.connected && !view.local => Some(format!("{name} is not connected to this site")),
        Some(SiteView { height: None, .. }) => Some(format!("{name} has not reported its ledger height yet")),
        Some(SiteView { height: Some(height), .. }) if height + LAG_MAX < here => {
            Some(format!("{name} has not caught up: it is at block {height}, this site at {here}"))
        }
        Some(_) => None,
    }
}

/// A role's name with its indefinite article, for messages.
fn role(role: Role) -> &'static str {
    match role {
        Role::Validator => "a validator",
        Role::Member => "a member",
        Role::Observer => "an observer",
    }
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::SigningKey;
    use godwit_protocol::bounded::{List, Text};
    use godwit_protocol::record::membership::Rotation;
    use godwit_protocol::{MeshId, Signed};

    use super::*;

    fn key(n: u8) -> SigningKey {
        SigningKey::from_bytes(&[n; 32])
    }

    fn member(n: u8, role: Role) -> Member {
        let site = key(n).verifying_key().into();
        Member { site, role, name: Text::clipped(&format!("site-{n}")), addresses: List::default() }
    }

    fn seen(n: u8, connected: bool, height: Option<u64>) -> SiteView {
        SiteView {
            devices: Vec::new(),
            site: key(n).verifying_key().into(),
            name: String::new(),
            role: Role::Validator,
            local: n == 1,
            connected: n == 1 || connected,
            relay: None,
            containers: 0,
            route: None,
            height,
            capacity: None,
            announced: None,
            placement: None,
            operator: None,
            labels: Vec::new(),
            gives_commands: false,
            foreign: false,
            revoked_by: None,
            replaced_operators: Vec::new(),
        }
    }

    /// Four validators and a member, all connected and at block 1,000.
    fn mesh() -> (Vec<Member>, Vec<SiteView>) {
        let members = (1..=5).map(|n| member(n, if n < 5 { Role::Validator } else { Role::Member }));
        (members.collect(), (1..=5).map(|n| seen(n, true, Some(1_000))).collect())
    }

    fn preview(change: Change, adjust: impl FnOnce(&mut Vec<SiteView>)) -> ChangePreview {
        let (members, mut sites) = mesh();
        adjust(&mut sites);
        let mesh =
            MembersView { epoch: 0, approvals_needed: 3, two_thirds_suffice: false, members, suspended: Vec::new() };
        ChangePreview::of(&change, &mesh, &sites)
    }

    #[test]
    fn a_change_is_told_in_words() {
        let site = |n: u8| member(n, Role::Member).site.short();
        let rotation = Rotation { old: member(2, Role::Validator).site };
        let rotation = Signed::sign(&MeshId([1; 32]), &key(9), rotation).unwrap().into_signed();
        for (change, words) in [
            (Change::Put(member(7, Role::Observer)), format!("admit site-7 ({}) as an observer", site(7))),
            (
                Change::Put(member(5, Role::Validator)),
                format!("make site-5 ({}), now a member, a validator; then 5 validate, of which 4 must agree", site(5)),
            ),
            (Change::Put(member(4, Role::Validator)), format!("readmit site-4 ({}) as a validator", site(4))),
            (
                Change::Remove(member(4, Role::Validator).site),
                format!("remove site-4 ({}) from the mesh; then 3 validate, of which 3 must agree", site(4)),
            ),
            (Change::Rotate(rotation), format!("rotate the key of site-2 ({}) to {}", site(2), site(9))),
        ] {
            let preview = preview(change, |_| {});
            assert_eq!((preview.what.as_str(), preview.fatal), (words.as_str(), None));
        }
    }

    #[test]
    fn a_change_after_which_too_few_are_there_is_fatal() {
        let promote = Change::Put(member(5, Role::Validator));
        assert_eq!(preview(promote.clone(), |sites| sites[3].connected = false).fatal, None);
        let two_away = |sites: &mut Vec<SiteView>| (sites[2].connected, sites[3].connected) = (false, false);
        assert!(
            preview(promote, two_away)
                .fatal
                .expect("3 of 5")
                .contains("of the 5 that would validate, this site sees 3")
        );
        let gone = Change::Remove(member(2, Role::Validator).site);
        assert!(preview(gone.clone(), |sites| sites[3].connected = false).fatal.is_some(), "2 of 3");
        let calm = preview(gone, |_| {});
        assert!(calm.fatal.is_none() && calm.warnings[0].contains("only while all of them are up"));
        let fatal = |of, present| fatal(Quorum::above_two_thirds(of), present);
        assert_eq!(fatal(0, 0).as_deref(), Some("it leaves no validator"));
        assert!(fatal(32, 32).is_some() && fatal(31, 21).is_none());
    }

    #[test]
    fn a_promotion_of_who_has_not_caught_up_is_warned_of() {
        let promote = || Change::Put(member(5, Role::Validator));
        let warning = |adjust: fn(&mut Vec<SiteView>)| preview(promote(), adjust).warnings.concat();
        assert_eq!(warning(|_| {}), "");
        assert_eq!(warning(|sites| sites[4].height = Some(936)), "");
        assert!(warning(|sites| sites[4].height = Some(935)).contains("at block 935, this site at 1000"));
        assert!(warning(|sites| sites[4].height = None).contains("has not reported"));
        assert!(warning(|sites| sites[4].connected = false).contains("not connected"));
        assert!(warning(|sites| sites.truncate(4)).contains("admit it as member first"));
    }
}
