//! Both sides of a move of files, over an engine that does nothing.

use super::*;
use crate::State;
use crate::containers::testing::containers;
use crate::spec::tests::spec;

const STOPPED: FilePlan = FilePlan { sleep: None, is_stopped: true, has_layer: false, has_unnamed_volumes: true };

/// A site with a stateless container that has a volume at `/d`.
fn site(root: &Path, state: State, adjust: fn(&mut Deploy)) -> Containers {
    let (mut site, mut spec) = (containers(root, state), spec());
    (spec.deploy.kind, spec.deploy.volumes) = (Kind::Stateless, Vec::new());
    adjust(&mut spec.deploy);
    site.idle_mut().found.spec = Some(spec.to_json().unwrap());
    site.idle_mut().found.volumes.push(("/d".into(), root.join("d")));
    fs::create_dir_all(root.join("d")).unwrap();
    site
}

fn named(deploy: &mut Deploy) {
    deploy.options.named_volumes = [("data".into(), "/d".into())].into();
}

#[tokio::test]
async fn without_a_plan_a_named_volume_or_a_services_prevents_the_move() {
    let root = tempfile::tempdir().unwrap();
    let of_service: fn(&mut Deploy) = |deploy| deploy.options.volume_prefix = Some("shop-db".into());
    for (adjust, volume) in [(of_service, "volume /d"), (named, "volume data")] {
        let site = site(root.path(), State::Running, adjust);
        let refusal = site.adopt_plan(&site.idle().found, root.path()).await.unwrap_err().to_string();
        assert!(refusal.contains(volume) && refusal.contains("godwit upgrade"), "{refusal}");
    }
    let site = site(root.path(), State::Running, |_| ());
    assert!(site.adopt_plan(&site.idle().found, root.path()).await.unwrap());
}

#[tokio::test]
async fn a_move_to_the_last_release_leaves_no_files_of_a_volume_behind() {
    let root = tempfile::tempdir().unwrap();
    let site = site(root.path(), State::Running, |_| ());
    FilePlan { has_unnamed_volumes: false, ..STOPPED }.write(root.path()).unwrap();
    site.adopt_plan(&site.idle().found, root.path()).await.unwrap();
    fs::write(root.path().join("d/file"), "written").unwrap();
    let refusal = site.adopt_plan(&site.idle().found, root.path()).await.unwrap_err().to_string();
    assert!(refusal.contains("cannot take its volume /d"), "{refusal}");
}

#[tokio::test]
async fn a_container_that_was_offered_as_stopped_and_runs_is_left_alone() {
    let (root, container) = (tempfile::tempdir().unwrap(), spec().deploy.container);
    let site = site(root.path(), State::Running, named);
    STOPPED.write(root.path()).unwrap();
    site.adopt_plan(&site.idle().found, root.path()).await.unwrap();
    let refusal = site.freeze_into(container, root.path().join("frozen")).await.unwrap_err();
    assert!(refusal.to_string().contains("was started") && !site.is_frozen(container), "{refusal}");
}

#[tokio::test]
async fn files_are_complete_only_when_whole_and_then_outlast_the_checkpoint() {
    let (root, container) = (tempfile::tempdir().unwrap(), spec().deploy.container);
    let [from, to, frozen] = ["from", "to", "frozen"].map(|name| root.path().join(name));
    // The volume has no name.
    let (source, target) = (site(&from, State::Ended { code: 3 }, |_| ()), site(&to, State::Prepared, |_| ()));
    fs::write(from.join("d/file"), "written").unwrap();
    STOPPED.write(root.path()).unwrap();
    for side in [&source, &target] {
        side.adopt_plan(&side.idle().found, root.path()).await.unwrap();
    }
    source.freeze_into(container, frozen.clone()).await.unwrap();
    let changes = fs::read(frozen.join("files-0")).unwrap();
    fs::write(frozen.join("files-0"), &changes[..changes.len() / 2]).unwrap();
    target.complete_files(&target.idle().found, &frozen).await.unwrap_err();
    fs::write(frozen.join("files-0"), changes).unwrap();
    target.complete_files(&target.idle().found, &frozen).await.unwrap();

    godwit_os::disk::remove_tree(&frozen).unwrap();
    target.complete_files(&target.idle().found, &frozen).await.unwrap();
    assert_eq!(target.exit_at_source(container, &frozen), Some(3));
    assert_eq!(fs::read(to.join("d/file")).unwrap(), b"written");
}
