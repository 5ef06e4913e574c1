//! Parses plain lines: `[MS] SITE=DBM ... [serving=SITE] [lat=DEG lon=DEG]`. A `#` begins a comment.

use std::io::Read;

use godwit_protocol::Millis;

use super::text::{Lines, begins_with_error_value, is_blank};
use super::{Emit, Entry, Format, clock};
use crate::error::quoted;
use crate::{Error, Sample, value};

/// Whether a line shows that its trace consists of plain lines. A table's title may have a number or `KEY=VALUE` too, so in a
/// file it takes both. A stream cannot wait for that; but its first two digits may be the end of an NMEA sentence.
pub fn is_certain(line: &str, is_stream: bool) -> bool {
    let Ok((ms, _)) = parse(line) else { return false };
    let line = without_comment(line);
    match (line.contains('='), is_stream) {
        (true, _) => is_stream || ms.is_some(),
        (false, true) => line == "0" || line.len() > 2 && is_possible(line),
        (false, false) => false,
    }
}

/// Whether a line resembles a plain one, though it may be malformed. `sep=;` is Excel's line above a table.
pub fn is_possible(line: &str) -> bool {
    let line = without_comment(line);
    let is_separator = line.trim_matches('"').strip_prefix("sep=").is_some_and(|rest| rest.len() <= 1);
    line.contains('=') && !is_separator || line.parse::<u64>().is_ok()
}

fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or_default().trim()
}

pub fn read(mut lines: Lines<impl Read>, emit: Emit<'_>) -> Result<(), Error> {
    // Times since the Unix epoch count from the first of them.
    let mut epoch = None;
    loop {
        let parsed = match lines.next_line() {
            Ok(None) => return Ok(()),
            Ok(Some(line)) if is_blank(&line) => continue,
            Ok(Some(line)) => parse(&line),
            Err(Error::Line { reason, .. }) => Err(reason),
            Err(error) => return Err(error),
        };
        let entry = parsed.map(|(ms, sample)| {
            let since =
                |ms: u64| if ms < clock::UNIX_MS_MIN { ms } else { ms.saturating_sub(*epoch.get_or_insert(ms)) };
            Entry { format: Format::Lines, line: lines.number, after: ms.map(since).map(Millis), sample }
        });
        if !emit(entry.map_err(|reason| Error::Skipped { line: lines.number, reason })) {
            return Ok(());
        }
    }
}

fn parse(line: &str) -> Result<(Option<u64>, Sample), String> {
    if let Some(rest) = line.find('#').map(|at| &line[at..]).filter(|rest| begins_with_error_value(rest)) {
        return Err(format!("{} begins with a spreadsheet's error value: correct the formula", quoted(rest)));
    }
    let line = without_comment(line).split('=').map(str::trim).collect::<Vec<_>>().join("=");
    let is_unit = |word: &str| ["", "dbm", "ms"].iter().any(|unit| word.eq_ignore_ascii_case(unit));
    let words = line.split_whitespace().map(|word| word.trim_end_matches([',', ';']));
    let mut words = words.filter(|word| !is_unit(word)).peekable();
    let ms = words.next_if(|word| !word.contains('=')).map(clock::milliseconds).transpose()?;
    let pair = |word| match str::split_once(word, '=') {
        Some((name, text)) if !name.is_empty() => Ok((name, text)),
        _ => Err(format!("expected SITE=DBM, such as porto=-72, and found {}", quoted(word))),
    };
    let pairs: Vec<(&str, &str)> = words.map(pair).collect::<Result<_, _>>()?;
    Ok((ms, sample(&pairs)?))
}

/// A site may be called `serving`, `lat` or `lon`: the value, or the absence of the other coordinate, tells them apart.
fn sample(pairs: &[(&str, &str)]) -> Result<Sample, String> {
    let find = |key: &str| pairs.iter().find(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, text)| *text);
    let (mut sample, mut signals) = (Sample::default(), Vec::new());
    if let Some((lat, lon)) = find("lat").zip(find("lon")) {
        sample.position = Some(value::position(value::coordinate(lat)?, value::coordinate(lon)?)?);
    }
    for (index, (name, text)) in pairs.iter().enumerate() {
        if pairs[..index].iter().any(|(earlier, _)| earlier.eq_ignore_ascii_case(name)) {
            return Err(format!("{} occurs twice", quoted(name)));
        }
        let is_signal = text.parse::<i16>().is_ok_and(|dbm| dbm < 0);
        match name.to_ascii_lowercase().as_str() {
            "lat" | "lon" if sample.position.is_some() => {}
            "lat" | "lon" if !is_signal => return Err("a position needs both lat=DEG and lon=DEG".to_owned()),
            "serving" if !is_signal => sample.serving = (!text.is_empty()).then(|| (*text).to_owned()),
            _ => value::set_signal(&mut signals, name, value::dbm(text)?)?,
        }
    }
    // A line with a time alone says that nothing is heard. One with only a position or a serving site measures no signals.
    sample.signals = (pairs.is_empty() || !signals.is_empty()).then_some(signals);
    Ok(sample)
}
