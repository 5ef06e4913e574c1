//! Files keep their names, attributes and descriptors in the writable layer, a volume, tmpfs mounts and `/dev/shm`.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::{Application, cases, import};
use godwit_tests::events::Moment;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;

use super::MOVES;

/// The volume and a tmpfs lie inside another tmpfs. `/dev/shm` is large enough to be sent ahead, and the others grow to be.
const DEPLOY: &str = "deploy cases --name files --cpus 1 --memory 128m --user root --shm-size 8m --tmpfs /scratch:exec,size=4m \
    --tmpfs /scratch/inner --tmpfs /empty --volume /scratch/volume --entrypoint python3 -- \
    /srv/files.py /var/layer /scratch /scratch/inner /scratch/volume /dev/shm";

fn deploy(mesh: &Mesh) -> Result<Application> {
    import(mesh.node(1), &cases::TIMERS)?;
    mesh.node(1).say(&DEPLOY.split_whitespace().collect::<Vec<_>>())?;
    Application::find(mesh, mesh.node(1), &cases::TIMERS, "files")
}

fn check(files: &Application, number: usize) -> Result<()> {
    let answer = files.connect()?.ask(&number.to_string())?;
    ensure!(answer == number.to_string(), "check {number}: {answer}");
    Ok(())
}

pub fn move_whole(mesh: &Mesh) -> Result<()> {
    let files = deploy(mesh)?;
    check(&files, 0)?;
    for ((from, to), number) in MOVES.into_iter().zip(1..) {
        mesh.moves_and_settles("files", from, to)?;
        check(&files, number)?;
    }
    mesh.node(1).say(&["rm", "--force", "files"]).map(drop)
}

/// The container is whole, whether the handoff goes on or is aborted.
#[test]
fn tmpfs_files_survive_a_restart_of_either_site() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let (files, mut owner) = (deploy(&mesh)?, "s1".to_owned());
    check(&files, 0)?;
    let faults = [("prepared", false), ("fetched", false), ("restored", false), ("prepared", true)];
    for ((step, hits_source), number) in faults.into_iter().zip(1..) {
        let source = mesh.named(&owner)?;
        let target = mesh.node(owner[1..].parse::<usize>()? % 4 + 1);
        let (events, victim) = (mesh.events(target)?, if hits_source { source } else { target });
        let offer = mesh.offer(source, "files", Some(&target.name))?;
        events.until(Moment::Step(step), LONG).map_err(|why| mesh.explained(why))?;
        victim.kill()?;
        victim.start()?;
        println!("after a restart of {} at `{step}`: {:?}", victim.name, mesh.ended(source, &offer.offer)?);
        owner = mesh.one_copy("files")?.owner_name;
        check(&files, number)?;
    }
    Ok(())
}
