//! Reads the clients to enrol from a CSV file: a column `id`, and optionally `name` and `labels`.

use std::collections::BTreeMap;

use csv::StringRecord;
use godwit_api::view::Enroll;
use godwit_project::terminal::sheet::{Header, line_number, reader};
use godwit_protocol::ClientId;
use godwit_protocol::bounded::Text;
use godwit_protocol::constraints::Label;

const ID: [&str; 5] = ["client_id", "client", "key", "id", "vehicle_id"];
const NAME: [&str; 4] = ["name", "vehicle", "client_name", "vehicle_name"];
const LABELS: [&str; 2] = ["labels", "label"];

/// The faults that an error names.
const SHOWN_MAX: usize = 10;

/// The clients of a file, and the headings of the columns that mean nothing.
#[derive(Debug, PartialEq)]
pub struct Roster {
    pub clients: Vec<Enroll>,
    pub ignored: Vec<String>,
}

/// The columns of the id, the name and the labels.
type Columns = [Option<usize>; 3];

/// Fails with all faults, so that nothing of a bad file is enrolled.
pub fn parse(text: &str) -> Result<Roster, String> {
    let mut header = Header::find(text, &[&ID[..], &NAME, &LABELS].concat()).ok_or("it is empty")?;
    let find = |names: &[&str]| names.iter().find_map(|name| header.column(name).ok());
    let mut columns = [find(&ID), find(&NAME), find(&LABELS)];
    if columns[0].is_none() {
        (header, columns) = without_heading(text).ok_or("it has no column `id`")?;
    }
    let (mut clients, mut lines, mut faults) = (Vec::new(), BTreeMap::new(), Vec::new());
    for row in reader(&text[header.start..], header.delimiter).records() {
        let row = row.map_err(|error| error.to_string())?;
        if header.skips(&row) || faults.len() == SHOWN_MAX {
            continue;
        }
        let width = if header.headings.is_empty() { columns.len() } else { header.headings.len() };
        match client_in(&row, columns, width) {
            Ok(one) => match lines.get(&one.client) {
                None => {
                    lines.insert(one.client, (clients.len(), row));
                    clients.push(one);
                }
                Some((index, _)) if clients[*index] == one => {}
                Some((_, first)) => {
                    faults.push((row.clone(), format!("line {} has the same id", line_number(text, &header, first))))
                }
            },
            Err(fault) => faults.push((row, fault)),
        }
    }
    let faults: Vec<_> =
        faults.iter().map(|(row, fault)| format!("line {}: {fault}", line_number(text, &header, row))).collect();
    let ignored =
        header.headings.iter().enumerate().filter(|(at, name)| !name.is_empty() && !columns.contains(&Some(*at)));
    match () {
        () if !faults.is_empty() => Err(faults.join("\n  ")),
        () if clients.is_empty() => Err("it lists no client".to_owned()),
        () => Ok(Roster { clients, ignored: ignored.map(|(_, name)| name.escape_debug().to_string()).collect() }),
    }
}

/// The layout of a file whose first row is a client already, with the id before or after the name.
fn without_heading(text: &str) -> Option<(Header, Columns)> {
    b",;\t| ".iter().find_map(|&delimiter| {
        let header = Header { start: 0, delimiter, headings: StringRecord::new() };
        let first = reader(text, delimiter).records().flatten().find(|row| !header.skips(row))?;
        let at = first.iter().take(2).position(|field| id_in(field).is_some())?;
        Some((header, [Some(at), Some(1 - at), (first.len() > 2).then_some(2)]))
    })
}

/// Spreadsheets mark a long number as text by an apostrophe, or by `="..."`.
fn id_in(field: &str) -> Option<ClientId> {
    field.trim().trim_matches(['\'', '=', '"']).to_lowercase().parse().ok()
}

fn client_in(row: &StringRecord, columns: Columns, width: usize) -> Result<Enroll, String> {
    if row.iter().skip(width).any(|field| !field.is_empty()) {
        return Err(
            "it has more fields than there are columns: put quotes around a field that has the delimiter".to_owned()
        );
    }
    let [id, name, labels] = columns.map(|column| column.map(|at| row.get(at).unwrap_or_default().trim()));
    let id = id.unwrap_or_default();
    let client = id_in(id)
        .ok_or_else(|| format!("`{:.70}` is no id of 64 hexadecimal digits", id.escape_debug().to_string()))?;
    let name = name.filter(|name| !name.is_empty()).map_or_else(|| client.short(), str::to_owned);
    let is_plain = !name.contains(char::is_control);
    let name = Text::new(&name).ok().filter(|_| is_plain).ok_or("a name is one line of at most 63 bytes")?;
    let each = |all: &str| {
        let parts = all.split(|c: char| c.is_whitespace() || ",;|".contains(c)).filter(|part| !part.is_empty());
        parts.map(|part| part.parse::<Label>().map(|label| label.to_string()).map_err(|bad| bad.to_string())).collect()
    };
    Ok(Enroll { client, name, labels: labels.map(each).transpose()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, String> {
        let text = text.replace("@a", &"ab".repeat(32)).replace("@A", &"AB".repeat(32)).replace("@c", &"cd".repeat(32));
        let line = |one: &Enroll| {
            format!("{} {} {}", one.client.short(), one.name, one.labels.clone().unwrap_or_default().join("+"))
        };
        parse(&text).map(|roster| roster.clients.iter().map(line).collect())
    }

    #[test]
    fn a_file_is_read_as_people_save_it() {
        for text in [
            "id,name,labels\n@a,Bus 7,\"a=b, c=d\"\n@c,,",
            "Fleet 2026;;\n\nVehicle;Depot;Client ID;Labels\nBus 7;north;'@A;a=b c=d\n;;;\n;south; @c \n",
            "sep=\t\nID\tName\tLabel\n# spare\n@a\tBus 7\ta=b;c=d\n@a\tBus 7\ta=b;c=d\nID\tName\tLabel\n@c",
            "Bus 7,@a,a=b c=d\n,@c",
        ] {
            assert_eq!(read(text).unwrap(), ["abababab Bus 7 a=b+c=d", "cdcdcdcd cdcdcdcd "], "{text}");
        }
    }

    #[test]
    fn a_bad_file_is_refused_with_its_lines() {
        for (text, cause) in [
            ("", "it is empty"),
            ("id,name", "it lists no client"),
            ("name,depot\nbus,north", "it has no column `id`"),
            ("id,name\n@a,one\n\n1.2E+63,two", "line 4: `1.2E+63` is no id"),
            ("id,name\n@a,one\n@A,two", "line 3: line 2 has the same id"),
            ("id,name\n@a,Bus, north", "line 2: it has more fields"),
            ("id,name\n@a,\"one\n@c,two", "line 2: a name is one line"),
            ("id,labels\n@a,north", "line 2: a label is KEY=VALUE"),
        ] {
            assert!(read(text).unwrap_err().starts_with(cause), "{text}: {:?}", read(text));
        }
    }
}
