//! Recognises a trace's format from its first lines.

use std::io::Read;

use super::text::{self, Lines};
use super::{columns, nmea, plain};
use crate::Error;
use crate::error::quoted;

/// The most lines of title above a table's header.
const TITLE_LINES_MAX: usize = 20;

/// The parser that a trace needs.
pub enum Syntax {
    Xml,
    Nmea,
    Plain,
    /// CSV with this delimiter.
    Table(u8),
}

/// A line with its number.
type Numbered = (u64, String);

/// Reads until a line shows the format, and puts back the lines that its parser needs. None for an empty trace.
pub fn syntax(lines: &mut Lines<impl Read>, is_stream: bool) -> Result<Option<Syntax>, Error> {
    let (mut title, mut comment) = (Vec::new(), None);
    while title.len() < TITLE_LINES_MAX {
        let Some(line) = lines.next_line()? else { break };
        if text::is_blank(&line) {
            if title.is_empty() && !line.trim().is_empty() {
                comment = Some((lines.number, line.trim_start().trim_start_matches('#').to_owned()));
            }
            continue;
        }
        let syntax = shown_by(&line, is_stream);
        match syntax {
            Some(Syntax::Xml) => title = vec![(lines.number, line.trim_start().to_owned())],
            Some(Syntax::Table(_)) => title = vec![(lines.number, line)],
            _ => title.push((lines.number, line)),
        }
        if syntax.is_some() {
            lines.put_back(title);
            return Ok(syntax);
        }
    }
    if title.is_empty() { Ok(None) } else { fall_back(lines, comment, title).map(Some) }
}

fn shown_by(line: &str, is_stream: bool) -> Option<Syntax> {
    if line.trim_start().starts_with('<') {
        Some(Syntax::Xml)
    } else if nmea::has_sentence(line) {
        Some(Syntax::Nmea)
    } else if plain::is_certain(line, is_stream) {
        Some(Syntax::Plain)
    } else if nmea::is_tail(line) {
        None
    } else {
        columns::delimiter(line).map(Syntax::Table)
    }
}

/// Decides when no line has shown the format: by a header in the last comment, as NumPy writes it, or by a resemblance.
fn fall_back(lines: &mut Lines<impl Read>, comment: Option<Numbered>, title: Vec<Numbered>) -> Result<Syntax, Error> {
    if let Some((number, header)) = comment
        && let Some(delimiter) = columns::delimiter(&header)
        && title[0].1.contains(char::from(delimiter))
        && !plain::is_possible(&title[0].1)
    {
        lines.put_back([(number, header)].into_iter().chain(title));
        return Ok(Syntax::Table(delimiter));
    }
    if let Some((number, _)) = title.iter().find(|(_, line)| columns::lacks_only_time(line)) {
        return Err(Error::at(*number)(columns::NO_TIME.to_owned()));
    }
    if title.iter().any(|(_, line)| plain::is_possible(line)) {
        lines.put_back(title);
        return Ok(Syntax::Plain);
    }
    let (number, first) = &title[0];
    Err(Error::at(*number)(format!(
        "{} is not a line such as `1000 porto=-72`, a CSV header with a time column such as `time_ms` or `time_s`, \
         XML or an NMEA sentence",
        quoted(first)
    )))
}
