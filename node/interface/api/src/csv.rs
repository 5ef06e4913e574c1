//! Writes CSV for spreadsheets, in which no text becomes a formula.

use serde::Serialize;
use serde_json::Value;

/// Encodes rows. Every cell but numbers is quoted.
pub fn encode<R: IntoIterator<Item = String>>(rows: impl IntoIterator<Item = R>) -> Vec<u8> {
    let mut writer = csv::WriterBuilder::new().quote_style(csv::QuoteStyle::NonNumeric).from_writer(Vec::new());
    for row in rows {
        let cells = row.into_iter().map(|cell| defuse(&cell));
        writer.write_record(cells).expect("rows have one length, and memory takes every write");
    }
    writer.into_inner().expect("memory takes every write")
}

/// A value as the JSON routes show it; empty for null.
pub fn cell(value: impl Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(Value::String(text)) => text,
        Ok(Value::Null) | Err(_) => String::new(),
        Ok(other) => other.to_string(),
    }
}

/// Puts an apostrophe before each character that would begin a formula. A spreadsheet that is set to another separator
/// ignores our quotes, so a cell may also begin after a semicolon, tab or line break.
pub fn defuse(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    let mut begins_cell = true;
    for character in text.chars() {
        if begins_cell && "=+-@＝＋－＠".contains(character) {
            safe.push('\'');
        }
        let is_skipped = character.is_whitespace() || character.is_control() || character == '"';
        begins_cell = ";\t\r\n".contains(character) || (begins_cell && is_skipped);
        safe.push(character);
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_begins_a_formula_under_any_separator() {
        for (text, safe) in [
            ("=1+1", "'=1+1"),
            ("+1", "'+1"),
            ("-1", "'-1"),
            ("@SUM(A1)", "'@SUM(A1)"),
            ("＝1", "'＝1"),
            (" \t=1", " \t'=1"),
            ("cam;=1", "cam;'=1"),
            ("cam;\"=1", "cam;\"'=1"),
            ("cam\r\n+1", "cam\r\n'+1"),
            ("cam-1 a=b", "cam-1 a=b"),
        ] {
            assert_eq!(defuse(text), safe);
        }
    }

    #[test]
    fn text_is_quoted_and_numbers_are_not() {
        let row = [cell("a,\"b\""), cell(17), cell(None::<u8>), cell("=1")];
        assert_eq!(String::from_utf8(encode([row])).unwrap(), "\"a,\"\"b\"\"\",17,\"\",\"'=1\"\n");
    }
}
