//! The examples of `deploy/examples/notices` run in a vehicle and in its containers, through a move and a sleep.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use godwit_tests::Mesh;
use godwit_tests::application::import;
use godwit_tests::application::known::PYTHON;
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::vehicle::Vehicle;
use godwit_tests::wait::{LONG, until};

fn example(name: &str) -> PathBuf {
    artifacts::root().join("deploy/examples/notices").join(name)
}

/// Waits until a text has these parts, in this order.
fn prints(text: impl Fn() -> Result<String>, parts: &[&str]) -> Result<()> {
    until("the example prints its notices", LONG, || {
        let text = text()?;
        let after = |rest: &str, part: &&str| rest.split_once(part).map(|(_, rest)| rest.to_owned());
        let rest = parts.iter().try_fold(text.clone(), |rest, part| after(&rest, part));
        rest.map(drop).with_context(|| format!("{parts:?} are not in {text}"))
    })
}

#[test]
fn programs_in_a_vehicle_and_in_its_containers_learn_of_a_move() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &vec![Settings::for_tests().with("overload_ms", 3_600_000); 2])?;
    let (first, car) = (mesh.node(1), Vehicle::enroll(&mesh, "car")?);
    for name in ["vehicle", "container"] {
        let mut compile = Command::new("musl-gcc");
        compile.args(["-static", "-Wall", "-Wextra", "-Werror", "-o"]).arg(car.file(name));
        run(compile.arg(example(&format!("{name}.c"))))?;
    }
    first.put("/tmp/container", &fs::read(car.file("container"))?)?;
    first.site().shell("cd /tmp; chmod +x container; tar -c container | docker import - c")?;
    import(first, &PYTHON)?;
    let script = fs::read_to_string(example("container.py"))?;
    first.say(&["deploy", "c", "--name", "c", "--client", &car.id, "--", "/container"])?;
    first.say(&["deploy", "python", "--name", "py", "--client", &car.id, "--", "python3", "-c", &script])?;
    let logs = |name| move || first.show(&["logs", name]);
    prints(logs("py"), &["at s1"])?;

    car.start_client()?;
    let mut python = car.command("python3");
    python.arg(example("vehicle.py"));
    let mut readers = Vec::new();
    for (mut command, log) in [(python, "py.log"), (car.command(car.file("vehicle")), "c.log")] {
        readers.push(command.arg(car.file("client.events")).stdout(File::create(car.file(log))?).spawn()?);
    }
    let events = |log| {
        let file = car.file(log);
        move || Ok(fs::read_to_string(&file)?)
    };
    // A site may list the containers before it has confirmed the attachment, so these two events come in either order.
    let begins = |log, parts: [&str; 2]| parts.into_iter().try_for_each(|part| prints(events(log), &[part]));
    begins("py.log", ["the vehicle: attached at s1", "py: running at s1"])?;
    begins("c.log", ["attached", "running"])?;

    car.cross(1, Duration::from_secs(8), &[])?;
    car.sees("s2", "py", "s2")?;
    prints(logs("py"), &["at s1", "moving to s2", "at s2"])?;
    prints(logs("c"), &[r#""site":"s1""#, r#""moving_to":"s2""#, r#""site":"s2""#])?;
    mesh.until("its move has ended", LONG, |_| first.say(&["sleep", "py"]))?;
    prints(events("py.log"), &["py will move to s2", "py: moved at s2", "py: asleep at s2"])?;
    prints(events("c.log"), &["a move is coming", "moved", "asleep"])?;
    car.kill_client();
    readers.iter_mut().try_for_each(|reader| Ok(reader.wait().map(drop)?))
}
