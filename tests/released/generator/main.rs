//! Writes the data that the release's libraries make: `generator site|golden|lists OUT`.
//! `generator fields` prints the field paths of JSON on standard input.

#![allow(deprecated, dead_code)]
#![recursion_limit = "512"]

#[path = "../describe.rs"]
mod describe;
mod history;
mod rules_4;
mod rules_5;
mod sample;
mod site;
#[path = "../types.rs"]
mod types;

use std::fs;
use std::path::PathBuf;

use clap::CommandFactory;
use godwit::runtime::Spec;
use serde_json::{Value, from_str, from_value};

fn lines(lines: impl IntoIterator<Item = impl ToString>) -> String {
    lines.into_iter().map(|line| line.to_string() + "\n").collect()
}

fn main() -> anyhow::Result<()> {
    let out = PathBuf::from(std::env::args().nth(2).unwrap_or_default());
    let write = |name: &str, bytes: &[u8]| fs::write(out.join(name), bytes).unwrap();
    match std::env::args().nth(1).unwrap().as_str() {
        "fields" => print!("{}", lines(describe::fields(&std::io::read_to_string(std::io::stdin())?)?)),
        "site" => write("site.json", lines([site::write(&out, &history::history())]).as_bytes()),
        "golden" => {
            sample::check_file(&out.join("golden.jsonl"), types::check)?;
            let text = fs::read_to_string(out.join("golden.jsonl"))?;
            let mut spec = text.lines().map(|line| from_str::<Value>(line).unwrap()).find(|one| one["type"] == "Spec");
            write("files/spec.json", from_value::<Spec>(spec.as_mut().unwrap()["value"].take())?.to_json()?.as_bytes());
            Spec::from_json(&fs::read_to_string(out.join("files/spec.json"))?)?;
        }
        _ => {
            write("derived.txt", lines(describe::rules_5()?).as_bytes());
            for (number, bytes) in godwit_checkpoint::testing::samples().iter().enumerate() {
                write(&format!("wire/checkpoint/{number:02}.bin"), bytes);
            }
            write("metrics.txt", describe::network_metrics()?.as_bytes());
            write("commands.txt", lines(describe::commands(&godwit::cli::Cli::command(), "")).as_bytes());
            let client = godwit_tests::artifacts::godwit()?.with_file_name("godwit-client");
            write("client-commands.txt", lines(describe::client_commands(&client)?).as_bytes());
        }
    }
    Ok(())
}
