
// `scenarios.py` appends this to the release's tests of fleets, which leave most of a rollout's rules to the simulator.

/// The records that the sites could write about the fleet now, valid or not, each with its weight.
fn candidates(mesh: &Mesh, fresh: u8) -> Vec<(u64, u8, Message)> {
    let (fleet, mut all) = (fleet(mesh), Vec::new());
    all.push((if fleet.turns.is_empty() && fleet.members.len() > 2 { 10 } else { 1 }, 0, release(mesh)));
    for by in 0..3 {
        all.push((30, by, slot_bid(by % 2, 9 - by).of(WEB)));
        all.extend((0..4).map(|n| (1, n, Silent(site(by), Millis(40_000)).of(WEB))));
        for slot in (0..3).map(slot).chain(fleet.slot_of(&mesh.state, &site(by))) {
            for number in fleet.revisions.iter().map(|its| its.number) {
                all.push((30, by, Claim(slot.clone(), number).of(WEB)));
                for (weight, verdict) in [(40, Verdict::Passed), (8, Verdict::Failed(Text::clipped("no"))), (1, Verdict::Released)] {
                    all.push((weight, by, End(slot.clone(), number, verdict).of(WEB)));
                }
                let attributes = fleet.member_attributes(&slot, number).unwrap();
                let mut new = plain(fresh, &slot);
                new.address = fleet.spare_address(&mesh.state, &slot).unwrap_or(new.address);
                all.push((40, by, Message::Register(new).with_attributes(attributes.clone())));
                for (id, _) in fleet.members_in(&slot) {
                    let next = mesh.state.next_revision(&id, mesh.now.after(Millis(9_000))).unwrap();
                    let signed = Signed::sign(&mesh.state.mesh(), &key(by), Revision { attributes: attributes.clone(), ..next });
                    all.push((15, by, RevisionChange::Begin(Box::new(signed.unwrap().into_signed())).into()));
                }
            }
        }
        for (id, member) in &fleet.members {
            let (container, number) = (*id, mesh.state.next_revision(id, mesh.now).unwrap().number - 1);
            all.push((40, by, RevisionChange::Keep { container, number }.into()));
            all.push((if member.stage == Stage::Leaving { 40 } else { 1 }, by, Message::Retire(Retire { container })));
            let stages = [(10, Stage::Serving), (5, Stage::Withdrawn), (1, Stage::Resting)];
            all.extend(stages.map(|(weight, stage)| (weight, by, FleetChange::Stage(container, stage).of(WEB))));
        }
    }
    all
}

#[test]
fn random_walks_through_rollouts() {
    use godwit_protocol::fleet::OnFailure::{Continue, Pause, RollBack};
    let mut dice = 1_u64;
    let mut below = |bound: u64| {
        dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (dice >> 33) % bound
    };
    for (rule, parallelism, starts_first, tolerated, on_failure) in [
        (Rule::Replicas(3), 1, false, 0, RollBack),
        (Rule::Replicas(3), 2, true, 400, RollBack),
        (Rule::EverySite, 1, false, 0, Pause),
        (Rule::EverySite, 0, true, 0, Continue),
    ] {
        let mut terms = terms(rule);
        terms.replace_after = (rule != Rule::EverySite).then_some(Millis(30_000));
        let update = &mut terms.update;
        (update.parallelism, update.starts_first, update.on_failure) = (parallelism, starts_first, on_failure);
        (update.tolerated, update.delay) = (PerMille(tolerated), Millis(700));
        let mut mesh = defined(terms);
        for fresh in 1..80 {
            mesh.now = mesh.now.after(Millis(below(2_000)));
            let mut all: Vec<_> = candidates(&mesh, fresh).into_iter().map(|(weight, by, it)| (below(1 << 20) / weight, by, it)).collect();
            all.sort_by_key(|(rank, ..)| *rank);
            for (index, (_, by, message)) in all.into_iter().enumerate() {
                let record = mesh.sign_as(by, mesh.state.next_sequence(&site(by)), mesh.now.after(Millis(9_000)), message);
                if mesh.state.check(&record, mesh.now.after(Millis(10))).is_ok() {
                    mesh.commit(vec![record]);
                    break;
                } else if index == 0 {
                    mesh.refusal_of(record);
                }
            }
        }
    }
}

#[test]
fn the_target_is_defined_again_after_a_failed_first_trial() {
    let mut mesh = filled(&Verdict::Failed(Text::clipped("no")), |_| ());
    let (name, terms) = (Text::clipped("web"), fleet(&mesh).terms.clone());
    say(&mut mesh, 0, FleetChange::Define(Box::new(Definition { version: 1, name, tenant: None, terms, target: Target::Stored(1) })));
}
