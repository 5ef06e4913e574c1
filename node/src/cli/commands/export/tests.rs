//! Tests that every export format holds the same rows.

use std::io::Write;
use std::sync::Arc;

use godwit_ledger::block::{Block, Committed};
use godwit_ledger::light::bundle::Bundle;
use godwit_ledger::recover::Accepted;
use godwit_ledger::testing::{Mesh, register};
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::record::register::{ActedAt, Register};
use godwit_protocol::{Message, Time, encode};
use parking_lot::Mutex;
use parquet::file::reader::{FileReader, SerializedFileReader};

use super::columns::ParquetSink;
use super::rows::{COLUMNS, CsvSink, JsonLinesSink, RowExporter, Sink};
use crate::cli::ledger_source::recoveries::testing::recovered;

/// What was written, after the sink has gone.
#[derive(Clone, Default)]
struct Kept(Arc<Mutex<Vec<u8>>>);

impl Write for Kept {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Blocks of one record each, of the changes of the validators and of the record in a published proof.
fn blocks() -> Vec<Vec<u8>> {
    let bundle = Bundle::from_bytes(include_bytes!("../../../../../tests/golden/valid.proof")).unwrap();
    let all = bundle.lineage.links.iter().cloned().chain([bundle.attested.clone()]);
    let block = all.map(|attested| {
        let block = Block { header: attested.header, records: List::first([attested.record]) };
        encode(&Committed { block, certificate: attested.certificate }).unwrap()
    });
    block.collect()
}

fn exported(make: impl FnOnce(Kept) -> Box<dyn Sink>, from: u64, to: u64) -> (u64, Vec<u8>) {
    let kept = Kept::default();
    let exporter = RowExporter::new(from..=to, make(kept.clone()));
    let (count, _) = exporter.write(&mut blocks().into_iter().map(Ok), &mut |_| ()).unwrap();
    let bytes = kept.0.lock().clone();
    (count, bytes)
}

#[test]
fn all_forms_hold_the_same_rows() {
    let (count, bytes) = exported(|kept| Box::new(JsonLinesSink::new(kept)), 1, u64::MAX);
    let lines: Vec<serde_json::Value> =
        std::str::from_utf8(&bytes).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((count, lines.len()), (4, 4));
    let kinds: Vec<_> = lines.iter().map(|line| line["kind"].as_str().unwrap()).collect();
    assert_eq!(kinds, ["membership", "membership", "evidence", "register"]);
    assert!(lines[0]["message"].is_object() && lines[0]["container"].is_null() && lines[3]["container"].is_string());

    let (count, bytes) = exported(|kept| Box::new(CsvSink::new(kept).unwrap()), 1, u64::MAX);
    let mut sheet = csv::Reader::from_reader(&bytes[..]);
    assert_eq!(sheet.headers().unwrap().iter().collect::<Vec<_>>(), COLUMNS);
    let rows: Vec<_> = sheet.records().map(|row| row.unwrap()).collect();
    assert_eq!((count, rows.len()), (4, 4));

    let (count, bytes) = exported(|kept| Box::new(ParquetSink::new(kept).unwrap()), 1, u64::MAX);
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&bytes).unwrap();
    let reader = SerializedFileReader::new(file).unwrap();
    let stored: Vec<_> = reader.get_row_iter(None).unwrap().map(|row| row.unwrap()).collect();
    assert_eq!((count, stored.len()), (4, 4));

    for (line, (row, stored)) in lines.iter().zip(rows.iter().zip(&stored)) {
        let stored: Vec<String> =
            stored.get_column_iter().map(|(_, field)| field.to_string().trim_matches('"').to_owned()).collect();
        for (at, name) in ["height", "index", "record", "author", "kind"].into_iter().enumerate() {
            let at = if at == 0 { 0 } else { at + 1 };
            let told = line[name].to_string();
            let told = told.trim_matches('"');
            assert_eq!((row[at].as_ref(), stored[at].as_str()), (told, told), "{name}");
        }
        let message: serde_json::Value = serde_json::from_str(&row[8]).unwrap();
        assert_eq!(message, line["message"]);
    }
}

#[test]
fn only_the_wanted_heights_are_written() {
    for (from, to, count) in [(1, 1, 1), (2, 9, 1), (3, 9, 0), (2, 10, 2), (13, u64::MAX, 0)] {
        let (written, bytes) = exported(|kept| Box::new(JsonLinesSink::new(kept)), from, to);
        assert_eq!(written, count);
        assert_eq!(bytes.iter().filter(|byte| **byte == b'\n').count() as u64, count);
    }
}

#[test]
fn a_members_text_begins_no_cell_of_the_csv_even_if_semicolons_separate_cells() {
    let mut mesh = Mesh::new();
    let name = Text::clipped("=1+1;=2+2\t=3\n=4");
    let message = Message::Register(Register { name, ..register(1) });
    mesh.say(0, message.clone());
    let kept = Kept::default();
    let exporter = RowExporter::new(1..=1, Box::new(CsvSink::new(kept.clone()).unwrap()));
    exporter.write(&mut mesh.chain.iter().map(|block| Ok(encode(block).unwrap())), &mut |_| ()).unwrap();
    let text = String::from_utf8(kept.0.lock().clone()).unwrap();
    assert!(!text.contains([';', '\t']) && text.lines().count() == 2, "{text}");
    let row = csv::Reader::from_reader(text.as_bytes()).records().next().unwrap().unwrap();
    assert!(row.iter().all(|cell| !cell.starts_with(['=', '+', '-', '@'])), "{text}");
    assert_eq!(serde_json::from_str::<Message>(&row[8]).unwrap(), message);
}

/// Exports a chain as CSV. Returns the error's text, if any, and the file.
fn csv_of(chain: &[Committed], accepted: Accepted) -> (Option<String>, String) {
    let kept = Kept::default();
    let exporter = RowExporter::new(1..=u64::MAX, Box::new(CsvSink::new(kept.clone()).unwrap())).accepting(accepted);
    let written = exporter.write(&mut chain.iter().map(|block| Ok(encode(block).unwrap())), &mut |_| ());
    let text = String::from_utf8(kept.0.lock().clone()).unwrap();
    (written.err().map(|error| error.text(false)), text)
}

#[test]
fn an_export_ends_before_a_recovery_until_it_has_its_hash() {
    let (_, chain) = recovered();
    let hash = chain[1].block.header.hash();
    let (error, text) = csv_of(&chain, Accepted::default());
    assert!(error.unwrap().contains(&format!("--accept-recovery {hash}")));
    assert_eq!(text.lines().count(), 2);
    let (error, text) = csv_of(&chain, Accepted::new([hash], []));
    assert!(error.is_none() && text.contains("recovery without a quorum"), "{text}");
}

#[test]
fn a_row_has_the_time_of_a_change_that_was_made_while_cut_off() {
    let mut mesh = Mesh::founded_at(3);
    mesh.say(0, Message::Register(register(1)).with_attributes(Attributes::default().with(&ActedAt(Time(4711)))));
    let (_, text) = csv_of(&mesh.chain, Accepted::default());
    assert!(text.ends_with(",4711,,,,\n"), "{text}");
}
