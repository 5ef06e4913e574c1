//! Reads CSV as spreadsheets save it: with any delimiter, and with titles, comments and empty rows.

use csv::StringRecord;

/// The most lines of title above the header.
const TITLE_LINES_MAX: usize = 20;

/// The header of the table.
pub struct Header {
    /// The offset of its line in the text.
    pub start: usize,
    pub delimiter: u8,
    pub headings: StringRecord,
}

impl Header {
    /// The first line with the most of `COLUMNS`.
    pub fn find(text: &str, columns: &[&str]) -> Option<Self> {
        let lines =
            text.split_inclusive('\n').scan(0, |end, line| Some((std::mem::replace(end, *end + line.len()), line)));
        let lines = lines.filter(|(_, line)| !line.trim().is_empty()).take(TITLE_LINES_MAX + 1);
        let candidates = lines.flat_map(|(start, line)| {
            b",;\t|".iter().filter_map(move |&delimiter| {
                Some(Self { start, delimiter, headings: reader(line, delimiter).records().next()?.ok()? })
            })
        });
        candidates.min_by_key(|header| columns.iter().filter(|name| header.column(name).is_err()).count())
    }

    /// The column whose heading has the letters and digits of `name`, so `Delay (s)` is `delay_s`.
    pub fn column(&self, name: &str) -> Result<usize, String> {
        let key = |text: &str| text.replace('%', "percent").replace(|c: char| !c.is_alphanumeric(), "").to_lowercase();
        self.headings.iter().position(|heading| key(heading) == key(name)).ok_or(format!("it has no column `{name}`"))
    }

    /// Whether a row is empty, a comment or the header again.
    pub fn skips(&self, row: &StringRecord) -> bool {
        let is_comment =
            row.get(0).is_some_and(|first| first.starts_with("# ") || first.starts_with('#') && row.len() == 1);
        is_comment || row.iter().all(str::is_empty) || row.iter().eq(&self.headings)
    }
}

pub fn reader(text: &str, delimiter: u8) -> csv::Reader<&[u8]> {
    let mut builder = csv::ReaderBuilder::new();
    builder.delimiter(delimiter).has_headers(false).trim(csv::Trim::All).flexible(true).from_reader(text.as_bytes())
}

/// The number of a row's line. The parser places a row before the empty lines that precede it.
pub fn line_number(text: &str, header: &Header, row: &StringRecord) -> usize {
    let offset = row.position().and_then(|position| usize::try_from(position.byte()).ok()).unwrap_or(0);
    let rest = text[header.start + offset..].trim_start_matches(['\r', '\n']);
    text[..text.len() - rest.len()].matches('\n').count() + 1
}
