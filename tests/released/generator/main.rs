//! Writes the data that the release's libraries make. `generator fields` prints the field paths of JSON on standard input.

#![recursion_limit = "512"]

#[path = "../describe.rs"]
mod describe;
mod golden;
mod site;

use std::fs;
use std::path::PathBuf;

use clap::CommandFactory;
use godwit::runtime::Spec;
use serde_json::{Value, from_value};

fn lines(lines: impl IntoIterator<Item = impl ToString>) -> String {
    lines.into_iter().map(|line| line.to_string() + "\n").collect()
}

fn main() {
    let argument = std::env::args().nth(1).unwrap();
    if argument == "fields" {
        return print!("{}", lines(describe::fields(&std::io::read_to_string(std::io::stdin()).unwrap()).unwrap()));
    }
    let out = PathBuf::from(argument);
    let write = |name: &str, bytes: &[u8]| fs::write(out.join(name), bytes).unwrap();

    let (mesh, journal) = site::history();
    write("site.json", lines([site::write(&out, &mesh, &journal)]).as_bytes());
    let samples = golden::samples().0;
    write("golden.jsonl", lines(&samples).as_bytes());
    let sample = |name: &str| -> Value { samples.iter().find(|one| one["type"] == name).unwrap()["value"].clone() };
    write("files/spec.json", from_value::<Spec>(sample("Spec")).unwrap().to_json().unwrap().as_bytes());
    write("derived.txt", lines(describe::derived(&sample).unwrap()).as_bytes());
    for (number, bytes) in godwit_checkpoint::testing::samples().iter().enumerate() {
        write(&format!("wire/checkpoint/{number:02}.bin"), bytes);
    }
    write("metrics.txt", describe::network_metrics().unwrap().as_bytes());
    write("commands.txt", lines(describe::commands(&godwit::cli::Cli::command(), "")).as_bytes());
}
