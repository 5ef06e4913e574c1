//! Deploys containers of `tests/resolver`, and compares their answers with the expected ones.

use std::cell::RefCell;
use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::artifacts::{self, run};
use godwit_tests::view::Container;
use godwit_tests::wait::LONG;

const IMAGE: &str = "godwit-resolver:latest";

/// The program's path at every site.
pub const PROGRAM: &str = "/root/resolver";

/// The answer to a request that has failed.
pub const NONE: &str = "-";

/// A mesh whose sites have the image, and use a name server at s2 as that of their host.
pub struct Resolvers<'a> {
    pub mesh: &'a Mesh,
    /// The containers of the present scenario, each with the number of the site that deployed it.
    deployed: RefCell<Vec<(usize, String)>>,
    failures: RefCell<Vec<String>>,
}

impl<'a> Resolvers<'a> {
    pub fn install(mesh: &'a Mesh) -> Result<Self> {
        let upstream = mesh.node(2).site();
        let built = upstream.lab().logs().join("resolver");
        run(Command::new(artifacts::root().join("tests/resolver/image.sh")).arg(&built))?;
        let address = upstream.address();
        for node in &mesh.nodes {
            node.put("/tmp/resolver.tar", &fs::read(built.join("resolver.tar"))?)?;
            node.site().shell(&format!(
                "tar -xOf /tmp/resolver.tar layer.tar | tar -xO musl >{PROGRAM}; chmod +x {PROGRAM}
                 echo 'nameserver {address}' >/etc/resolv.conf; godwit load /tmp/resolver.tar"
            ))?;
        }
        upstream.shell(&format!("setsid {PROGRAM} upstream {address} </dev/null >/dev/null 2>&1 &"))?;
        Ok(Self { mesh, deployed: RefCell::default(), failures: RefCell::default() })
    }

    /// Runs a scenario, notes its failure, and removes its containers.
    pub fn run(&self, scenario: fn(&Self) -> Result<()>) -> Result<()> {
        if let Err(why) = scenario(self) {
            self.fail(format!("{why:#}"));
        }
        self.remove_all()
    }

    pub fn remove_all(&self) -> Result<()> {
        for (site, container) in self.deployed.take() {
            self.mesh.node(site).say(&["rm", "--force", &container])?;
        }
        Ok(())
    }

    /// Notes a failure, and lets the scenario go on.
    pub fn fail(&self, failure: String) {
        eprintln!("{failure}");
        self.failures.borrow_mut().push(failure);
    }

    pub fn failures(&self) -> String {
        self.failures.borrow().join("\n")
    }

    /// Deploys the program for `glibc` or `musl` through a site, and waits until it answers.
    pub fn deploy(&self, site: usize, library: &str, options: &str) -> Result<Container> {
        let line = format!("deploy --cpus 0.1 --memory 16m {options} {IMAGE} /{library} serve");
        let container: Container = self.mesh.node(site).ask(&line.split_whitespace().collect::<Vec<_>>())?;
        self.deployed.borrow_mut().push((site, container.container.clone()));
        self.mesh.until("the container answers", LONG, |_| self.ask(&container, &["host"]))?;
        Ok(container)
    }

    /// Expects that a deployment through s1 is refused for this cause.
    pub fn expect_refusal(&self, options: &str, cause: &str) {
        match self.deploy(1, "musl", options) {
            Err(why) if format!("{why:#}").contains(cause) => {}
            Err(why) => self.fail(format!("`{options}`: {why:#}")),
            Ok(_) => self.fail(format!("`{options}` is not refused")),
        }
    }

    pub fn move_to(&self, container: &mut Container, site: &str) -> Result<()> {
        self.mesh.moves_and_settles(&container.container, &container.owner_name, site)?;
        site.clone_into(&mut container.owner_name);
        Ok(())
    }

    /// Sends each request from the container's own site, which needs no daemon for that.
    pub fn ask(&self, container: &Container, requests: &[&str]) -> Result<Vec<String>> {
        let call = |request: &&str| format!("{PROGRAM} call {} 8080 '{request}'; echo\n", container.address);
        let said =
            self.mesh.named(&container.owner_name)?.site().shell(&requests.iter().map(call).collect::<String>())?;
        ensure!(said.lines().count() == requests.len(), "{said}");
        Ok(said.lines().map(|line| line.trim().to_owned()).collect())
    }

    /// Notes a failure for each request that does not get its answer.
    pub fn expect(&self, container: &Container, cases: &[(&str, &str)]) -> Result<()> {
        let requests: Vec<&str> = cases.iter().map(|(request, _)| *request).collect();
        let Container { name, address, owner_name, .. } = container;
        for ((request, expected), answer) in cases.iter().zip(self.ask(container, &requests)?) {
            if answer != *expected {
                self.fail(format!(
                    "{name} ({address}) at {owner_name}: `{request}` gives `{answer}`, not `{expected}`"
                ));
            }
        }
        Ok(())
    }
}
