//! Reads the rows of a CSV trace. Rows with the same time form one entry, in which a later value replaces an earlier one.

use std::io::Read;

use csv::{Reader, ReaderBuilder, StringRecord};
use godwit_protocol::Dbm;
use godwit_protocol::vehicle::Position;

use super::clock::Clock;
use super::columns::{Columns, Signals};
use super::selection::Selection;
use super::text::{Lines, Utf8};
use super::{Emit, Entry, Fault, Format, deliver};
use crate::error::quoted;
use crate::{Error, Sample, cell, value};

/// The ways in which loggers and spreadsheets write a missing value.
const MISSING: [&str; 10] = ["", "-", "--", "\u{2013}", "na", "n/a", "#n/a", "nan", "null", "none"];

/// Android's value for a cell id or a signal that the radio does not know.
const UNAVAILABLE: &str = "2147483647";

pub fn read(lines: Lines<impl Read>, delimiter: u8, selection: &mut Selection, emit: Emit<'_>) -> Result<(), Error> {
    let mut builder = ReaderBuilder::new();
    let mut reader =
        builder.delimiter(delimiter).has_headers(false).flexible(true).from_reader(Utf8::new(lines, Some(delimiter)));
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
        if !deliver(table.add(&row, line), line, emit)? {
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

/// A field with a name, which a spreadsheet's error value is not.
fn name(row: &StringRecord, column: usize) -> Result<Option<&str>, String> {
    match row.get(column).map(trimmed) {
        Some(text) if value::is_error_value(text) && field(row, column).is_some() => {
            Err(format!("{} is a spreadsheet's error value: correct the formula", quoted(text)))
        }
        _ => Ok(field(row, column)),
    }
}

/// A field that the radio has filled.
fn measured(row: &StringRecord, column: usize) -> Option<&str> {
    field(row, column).filter(|text| *text != UNAVAILABLE)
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
    /// Adds a row, and returns the entry that it completes. A malformed row adds nothing.
    fn add(&mut self, row: &StringRecord, line: u64) -> Result<Option<Entry>, Fault> {
        let is_header = row.iter().map(trimmed).eq(&self.header);
        if is_header || row.iter().all(|text| trimmed(text).is_empty()) {
            return Ok(None);
        }
        if row.iter().skip(self.header.len()).any(|text| !trimmed(text).is_empty()) {
            let (fields, columns) = (row.len(), self.header.len());
            return Err(Fault::Line(format!(
                "it has {fields} fields and the header {columns}; a decimal comma needs quotes or `;`"
            )));
        }
        if !self.is_selected(row)? {
            return Ok(None);
        }
        let time = field(row, self.columns.time).ok_or_else(|| "it has no time".to_owned())?;
        let after = Some(self.clock.advance(time)?);
        let sample = Sample { position: self.position(row)?, ..radio(&self.columns, row)? };
        let complete = self.open.take_if(|open| open.after != after);
        let entry = self.open.get_or_insert(Entry { format: Format::Table, line, after, sample: Sample::default() });
        merge(&mut entry.sample, sample).map_err(Fault::Trace)?;
        Ok(complete)
    }

    fn is_selected(&mut self, row: &StringRecord) -> Result<bool, Fault> {
        let Some(column) = self.columns.vehicle else { return Ok(true) };
        match name(row, column)? {
            Some(vehicle) => self.selection.takes(vehicle).map_err(Fault::Trace),
            // SUMO writes a row without a vehicle for a step in which there is none.
            None if row.get(column).is_none_or(|text| trimmed(text).is_empty()) => Ok(false),
            None => Err(Fault::Line("it has no vehicle".to_owned())),
        }
    }

    fn position(&mut self, row: &StringRecord) -> Result<Option<Position>, String> {
        let Some((first, second)) = self.columns.degrees.or(self.columns.plane) else { return Ok(None) };
        match (field(row, first), field(row, second)) {
            (None, None) => Ok(None),
            (Some(lat), Some(lon)) if self.columns.degrees.is_some() => {
                let position = value::position(value::coordinate(lat)?, value::coordinate(lon)?)?;
                let is_void = self.columns.is_zero_void && (position.lat_e7, position.lon_e7) == (0, 0);
                Ok((!is_void).then_some(position))
            }
            (Some(x), Some(y)) => self.selection.position(x, y).map(Some),
            _ => Err("it has only one of two coordinates".to_owned()),
        }
    }
}

/// Adds a row's sample to that of the earlier rows with its time.
fn merge(sample: &mut Sample, row: Sample) -> Result<(), String> {
    sample.position = row.position.or(sample.position);
    sample.serving = row.serving.or(sample.serving.take());
    let Some(heard) = row.signals else { return Ok(()) };
    let signals = sample.signals.get_or_insert_default();
    heard.into_iter().try_for_each(|(name, dbm)| value::set_signal(signals, &name, dbm))
}

/// The signals and the serving transmitter of a row.
fn radio(columns: &Columns, row: &StringRecord) -> Result<Sample, String> {
    let named = columns.serving.map(|column| name(row, column)).transpose()?.flatten();
    let (signals, serving) = match &columns.signals {
        Signals::Long { transmitter, nodes, dbm } => {
            let id = name(row, *transmitter)?.filter(|id| *id != UNAVAILABLE);
            let qualified = |id| nodes.iter().find_map(|node| cell::qualified(measured(row, *node)?, id));
            let own = id.map(|id| qualified(id).unwrap_or_else(|| id.to_owned()));
            let signal = measured(row, *dbm)
                .map(|text| Ok::<_, String>((own.clone().ok_or("it has a signal and no site")?, value::dbm(text)?)));
            let serving = if columns.is_all_serving {
                own.clone()
            } else {
                named.and_then(|text| serving(text, id, own.as_deref()))
            };
            (Some(signal.transpose()?.into_iter().collect()), serving)
        }
        Signals::Wide(transmitters) => {
            let signal = |(column, name): &(usize, String)| Some(wide_signal(name, measured(row, *column)?));
            let signals = transmitters.iter().filter_map(signal).collect::<Result<_, _>>()?;
            ((!transmitters.is_empty()).then_some(signals), named.map(str::to_owned))
        }
    };
    Ok(Sample { signals, serving, position: None })
}

/// The serving transmitter in a long table, whose column may name it or mark its row. The row's own has this id and name.
fn serving(text: &str, id: Option<&str>, own: Option<&str>) -> Option<String> {
    let serving = match text.to_ascii_lowercase().as_str() {
        _ if id == Some(text) => own,
        "1" | "yes" | "true" | "y" | "x" if own.is_some() => own,
        "0" | "no" | "false" | "n" if own.is_some() => None,
        _ => Some(text),
    };
    serving.map(str::to_owned)
}

fn wide_signal(name: &str, text: &str) -> Result<(String, Dbm), String> {
    let remedy = "if the column is no site, remove it, or name the columns `site` and `dbm`";
    let dbm = value::dbm(text).map_err(|reason| format!("column {}: {reason}; {remedy}", quoted(name)))?;
    Ok((name.to_owned(), dbm))
}
