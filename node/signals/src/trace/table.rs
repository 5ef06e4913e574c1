//! Reads the rows of a CSV trace. Rows with the same time form one entry, in which a later value replaces an earlier one.

use std::io::Read;

use csv::{Reader, ReaderBuilder, StringRecord};
use godwit_protocol::Dbm;
use godwit_protocol::vehicle::Position;

use super::clock::Clock;
use super::columns::{Columns, Signals};
use super::selection::Selection;
use super::text::{Lines, Utf8};
use super::{Emit, Entry, Format};
use crate::error::quoted;
use crate::{Error, Sample, value};

/// The ways in which loggers and spreadsheets write a missing value.
const MISSING: [&str; 10] = ["", "-", "--", "\u{2013}", "na", "n/a", "#n/a", "nan", "null", "none"];

pub fn read(lines: Lines<impl Read>, delimiter: u8, selection: &mut Selection, emit: Emit<'_>) -> Result<(), Error> {
    let mut builder = ReaderBuilder::new();
    let mut reader = builder.delimiter(delimiter).has_headers(false).flexible(true).from_reader(Utf8::new(lines, true));
    let (mut header, mut row) = (StringRecord::new(), StringRecord::new());
    let Some(line) = next_row(&mut reader, &mut header)? else { return Ok(()) };
    let header: StringRecord = header.iter().map(trimmed).collect();
    let columns = Columns::of(&header).map_err(Error::at(line))?;
    if columns.vehicle.is_none() {
        selection.refuse_name()?;
    }
    selection.is_geographic = columns.is_in_metres.then_some(false);
    let mut table = Table { clock: Clock::new(columns.time_unit_ms), columns, header, selection, open: None };
    while let Some(line) = next_row(&mut reader, &mut row)? {
        if let Some(complete) = table.add(&row, line).map_err(Error::at(line))?
            && !emit(Ok(complete))
        {
            return Ok(());
        }
    }
    table.selection.finish()?;
    if let Some(last) = table.open {
        emit(Ok(last));
    }
    Ok(())
}

/// Reads a row and returns its line number.
fn next_row<R: Read>(reader: &mut Reader<Utf8<R>>, row: &mut StringRecord) -> Result<Option<u64>, Error> {
    let read = reader.read_record(row);
    let input = reader.get_mut();
    match read {
        Ok(is_row) => Ok(is_row.then_some(input.lines.number)),
        Err(error) => Err(input.failure.take().unwrap_or_else(|| Error::at(input.lines.number)(error.to_string()))),
    }
}

/// The CSV parser keeps the quotes of a field that begins with a space.
fn trimmed(field: &str) -> &str {
    field.trim().trim_matches(['"', '\'']).trim()
}

fn field(row: &StringRecord, column: usize) -> Option<&str> {
    row.get(column).map(trimmed).filter(|text| !MISSING.iter().any(|missing| text.eq_ignore_ascii_case(missing)))
}

struct Table<'a> {
    header: StringRecord,
    columns: Columns,
    clock: Clock,
    selection: &'a mut Selection,
    /// The entry that further rows may add to.
    open: Option<Entry>,
}

impl Table<'_> {
    /// Adds a row, and returns the entry that it completes.
    fn add(&mut self, row: &StringRecord, line: u64) -> Result<Option<Entry>, String> {
        let is_header = row.iter().map(trimmed).eq(&self.header);
        if is_header || row.iter().all(|text| trimmed(text).is_empty()) {
            return Ok(None);
        }
        if row.iter().skip(self.header.len()).any(|text| !trimmed(text).is_empty()) {
            let (fields, columns) = (row.len(), self.header.len());
            return Err(format!(
                "it has {fields} fields and the header {columns}; a decimal comma needs quotes or `;`"
            ));
        }
        if let Some(column) = self.columns.vehicle {
            // SUMO writes a row without a vehicle for a step in which there is none.
            let Some(vehicle) = field(row, column) else { return Ok(None) };
            if !self.selection.takes(vehicle)? {
                return Ok(None);
            }
        }
        let after = Some(self.clock.advance(field(row, self.columns.time).ok_or("it has no time")?)?);
        let position = self.position(row)?;
        let complete = self.open.take_if(|open| open.after != after);
        let entry = self.open.get_or_insert(Entry { format: Format::Table, line, after, sample: Sample::default() });
        entry.sample.position = position.or(entry.sample.position);
        add_signals(&self.columns, row, &mut entry.sample)?;
        Ok(complete)
    }

    fn position(&mut self, row: &StringRecord) -> Result<Option<Position>, String> {
        let Some((first, second)) = self.columns.degrees.or(self.columns.plane) else { return Ok(None) };
        match (field(row, first), field(row, second)) {
            (None, None) => Ok(None),
            (Some(lat), Some(lon)) if self.columns.degrees.is_some() => {
                value::position(value::coordinate(lat)?, value::coordinate(lon)?).map(Some)
            }
            (Some(x), Some(y)) => self.selection.position(x, y).map(Some),
            _ => Err("it has only one of two coordinates".to_owned()),
        }
    }
}

fn add_signals(columns: &Columns, row: &StringRecord, sample: &mut Sample) -> Result<(), String> {
    let mut own = None;
    match &columns.signals {
        Signals::Long { transmitter, dbm } => {
            own = field(row, *transmitter);
            let signals = sample.signals.get_or_insert_default();
            if let Some(text) = field(row, *dbm) {
                value::set_signal(signals, own.ok_or("it has a signal and no site")?, value::dbm(text)?)?;
            }
        }
        Signals::Wide(transmitters) => {
            for (column, name) in transmitters {
                let signals = sample.signals.get_or_insert_default();
                if let Some(dbm) = field(row, *column).map(|text| wide_signal(name, text)).transpose()? {
                    value::set_signal(signals, name, dbm)?;
                }
            }
        }
    }
    // In a long table the column may mark the serving row instead of naming the transmitter.
    let serving = columns.serving.and_then(|column| {
        let text = field(row, column)?;
        let is_flag = own.is_some_and(|own| own != text);
        match text.to_ascii_lowercase().as_str() {
            "1" | "yes" | "true" | "y" | "x" if is_flag => own,
            "0" | "no" | "false" | "n" if is_flag => None,
            _ => Some(text),
        }
    });
    if let Some(serving) = serving {
        sample.serving = Some(serving.to_owned());
    }
    Ok(())
}

fn wide_signal(name: &str, text: &str) -> Result<Dbm, String> {
    value::dbm(text).map_err(|reason| format!("column {}: {reason}; remove the column if it is no site", quoted(name)))
}
