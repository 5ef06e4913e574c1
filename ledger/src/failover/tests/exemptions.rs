//! A container runs without a fence until its owner is about to sign its first checkpoint.

use godwit_protocol::protection::Protection;

use super::*;

const CUT_OFF: [(u8, u8); 3] = [(0, 1), (0, 2), (0, 3)];

impl Bench {
    /// Site 0 has just protected its container, which has no standby yet.
    fn exempt() -> Self {
        let mut bench = Self::new();
        let protect = |protection: Option<Protection>| FailoverChange::Protect { container: container(1), protection };
        let protection = bench.mesh.state.protected(&container(1)).map(|its| its.protection);
        bench.mesh.say(0, protect(None).into());
        bench.run(400);
        bench.fence = None;
        assert!(bench.machines[0].0.exempt(&bench.mesh.state, &container(1)).is_some());
        bench.mesh.say(0, protect(protection).into());
        bench.run(4_000);
        bench
    }

    fn is_exempt(&self) -> bool {
        self.machines[0].0.is_exempt(&self.mesh.state, &container(1))
    }

    /// Whether the owner orders the fence, if its disk gives this result.
    fn end_exemption(&mut self, written: Result<(), ()>) -> Result<bool, ()> {
        let store = |remaining: &Exemptions| written.map(|()| assert!(remaining.is_empty()));
        let ended = self.machines[0].0.end_exemption(self.now, &self.mesh.state, container(1), store);
        ended.map(|fence| fence.is_some())
    }
}

#[test]
fn the_fence_needs_a_lease_and_the_note_on_disk_and_then_stays() {
    let mut bench = Bench::exempt();
    bench.cuts = CUT_OFF.into();
    bench.run(10_000);
    assert_eq!(bench.end_exemption(Ok(())), Ok(false));
    bench.cuts.clear();
    bench.run(2_000);
    assert_eq!(bench.end_exemption(Err(())), Err(()));
    bench.run(4_000);
    assert_eq!((bench.is_exempt(), bench.fence), (true, None));

    assert_eq!(bench.end_exemption(Ok(())), Ok(true));
    assert_eq!(bench.machines[0].0.exempt(&bench.mesh.state, &container(1)), None);
    bench.run(4_000);
    assert!(!bench.is_exempt() && bench.lease_left() > Millis(3_000));
}

#[test]
fn a_site_that_stops_for_good_leaves_an_exempt_container_unfenced() {
    let mut bench = Bench::exempt();
    bench.step(0, Input::Stopping);
    assert!(bench.machines[0].0.has_last_copies());
    bench.run(2_000);
    assert_eq!((bench.end_exemption(Ok(())), bench.fence), (Ok(false), None));
}

#[test]
fn an_exemption_ends_with_its_epoch() {
    let mut bench = Bench::exempt();
    bench.reboot(0);
    bench.run(4_000);
    assert_eq!(bench.owner(), site(0));
    assert!(!bench.is_exempt() && bench.fence.is_some());
}

#[test]
fn a_confirmed_copy_overrules_a_stored_exemption() {
    let Bench { mesh, now, .. } = Bench::new();
    let stored = [(container(1), mesh.state.container(&container(1)).unwrap().epoch)].into();
    let machine = Failover::new(key(0), now, 0, &mesh.state, Stored::default()).with_exemptions(stored);
    assert!(!machine.is_exempt(&mesh.state, &container(1)));
}
