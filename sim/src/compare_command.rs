//! `godwit-sim compare`: its arguments, and the files that it writes.

use std::io::{IsTerminal, Write};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use godwit_protocol::bounded::Text;
use godwit_protocol::parameters::{Parameters, Setting};
use godwit_protocol::policy::weighted;
use godwit_sim::compare::{City, Contender, Part, Scenario, compare, contenders, name};

/// Compare the placement policies on the same traces
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  godwit-sim compare --scenario sim/scenarios/bologna.toml --data ~/traces --out report
  godwit-sim compare --scenario sim/scenarios/bologna.toml --generated
  godwit-sim compare --scenario sim/scenarios/melbourne.toml --data ~/traces --part tune --policy weighted --set weight.load=20

Prints Markdown. Exit code 1 if a site was overcommitted.")]
pub struct Arguments {
    /// The scenario's TOML file
    #[arg(long, value_name = "FILE")]
    scenario: PathBuf,
    /// The directory of the traces [default: that of the scenario]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Use seeded generators in place of the traces
    #[arg(long, conflicts_with = "data")]
    generated: bool,
    /// The part of the traces
    #[arg(long, value_enum, default_value = "report")]
    part: Part,
    /// Run only these policies; `none` never moves a container [default: all]
    #[arg(long = "policy", value_name = "NAME", value_delimiter = ',', value_parser = contender)]
    policies: Vec<Named>,
    /// Set a mesh parameter; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<Setting>,
    /// The runs of each policy [default: the scenario's]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    seeds: Option<u32>,
    /// The simulated time of a run [default: the scenario's]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    seconds: Option<u32>,
    /// Number of parallel runs [default: one per core]
    #[arg(long)]
    threads: Option<usize>,
    /// Also write the report and its plot to this directory, named like the scenario's file
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug)]
struct Named(Contender);

fn contender(text: &str) -> Result<Named, String> {
    let names = || contenders().into_iter().map(name).collect::<Vec<_>>().join(", ");
    contenders()
        .into_iter()
        .find(|one| name(*one) == text)
        .map(Named)
        .ok_or_else(|| format!("expected one of {}", names()))
}

fn setting(text: &str) -> Result<Setting, String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    if !godwit_protocol::parameters::DEFINITIONS.iter().any(|known| known.key == key) || key == "policy" {
        return Err(format!("expected a parameter such as {}; `godwit mesh show` lists them", weighted::LOAD.key));
    }
    let setting = Setting { key: Text::clipped(key), value: Some(Text::clipped(value)) };
    Parameters::default().changed(std::slice::from_ref(&setting)).map(|_| setting).map_err(|bad| bad.to_string())
}

/// Runs the comparison, and prints it.
pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let mut scenario = Scenario::read(&arguments.scenario)?;
    scenario.seeds = arguments.seeds.unwrap_or(scenario.seeds);
    scenario.seconds = arguments.seconds.unwrap_or(scenario.seconds);
    Parameters::default().changed(&arguments.settings).context("--set")?;
    let data =
        arguments.data.as_deref().or(arguments.scenario.parent()).context("name the traces' directory with --data")?;
    let city = City::load(if arguments.generated { scenario.generated() } else { scenario }, data, arguments.part)?;
    if let Some(out) = &arguments.out {
        std::fs::create_dir_all(out).with_context(|| format!("create {}", out.display()))?;
    }
    let mut chosen = contenders();
    chosen.retain(|one| arguments.policies.is_empty() || arguments.policies.iter().any(|named| named.0 == *one));
    let threads = arguments.threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let comparison = compare(&city, &chosen, &arguments.settings, threads, |done, all| {
        if std::io::stderr().is_terminal() {
            eprint!("\r{done} of {all} runs{}", if done == all { "\n" } else { "" });
        }
    });
    let text = if arguments.json { serde_json::to_string(&comparison)? + "\n" } else { comparison.markdown(None) };
    std::io::stdout().write_all(text.as_bytes())?;
    if let Some(out) = &arguments.out {
        let stem = arguments.scenario.file_stem().unwrap_or_default().to_string_lossy();
        let (image, page) = (format!("{stem}.svg"), out.join(format!("{stem}.md")));
        comparison.plot(&out.join(&image)).with_context(|| format!("write {image}"))?;
        std::fs::write(&page, comparison.markdown(Some(&image)))
            .with_context(|| format!("write {}", page.display()))?;
    }
    ensure!(!comparison.overcommits(), "a site has accepted a container beyond its threshold");
    Ok(())
}
