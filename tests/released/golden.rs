//! Every public type that is signed, stored or sent keeps its released bytes and their meaning.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::{Release, V1, V2, V3, V4, V5, describe, ensure_kept, sample, types};

for_each_release! {
    released_values_decode_to_the_same_meaning_and_encode_to_the_same_bytes
    released_checkpoint_formats_are_read
}

fn released_values_decode_to_the_same_meaning_and_encode_to_the_same_bytes(release: Release) -> Result<()> {
    sample::check_file(&release.path("golden.jsonl"), types::check)
}

#[test]
fn hashes_ids_frames_and_protocol_names_are_the_released_ones() -> Result<()> {
    let samples = sample::read(&V1.path("golden.jsonl"))?;
    let first = |name: &str| json!(samples.iter().find(|sample| sample.name == name).map(|sample| &sample.value));
    ensure_kept("v1/derived.txt", &V1.lines("derived.txt")?, &describe::derived(&first)?)
}

#[test]
fn tags_parameters_and_ids_of_rules_2_are_the_released_ones() -> Result<()> {
    ensure_kept("v2/derived.txt", &V2.lines("derived.txt")?, &describe::rules_2()?)
}

#[test]
fn tags_parameters_and_ids_of_rules_3_are_the_released_ones() -> Result<()> {
    ensure_kept("v3/derived.txt", &V3.lines("derived.txt")?, &describe::rules_3()?)
}

#[test]
fn tags_parameters_and_ids_of_rules_4_are_the_released_ones() -> Result<()> {
    ensure_kept("v4/derived.txt", &V4.lines("derived.txt")?, &describe::rules_4()?)
}

#[test]
fn tags_parameters_and_ids_of_rules_5_are_the_released_ones() -> Result<()> {
    ensure_kept("v5/derived.txt", &V5.lines("derived.txt")?, &describe::rules_5()?)
}

/// Compressed batches, prefetched pages and the images that travel beside CRIU's own.
fn released_checkpoint_formats_are_read(release: Release) -> Result<()> {
    let files = fs::read_dir(release.path("wire/checkpoint"))?.collect::<Result<Vec<_>, _>>()?;
    ensure!(!files.is_empty(), "wire/checkpoint is empty");
    for file in files {
        ensure!(godwit_checkpoint::testing::read(&fs::read(file.path())?), "{} is refused", file.path().display());
    }
    Ok(())
}
