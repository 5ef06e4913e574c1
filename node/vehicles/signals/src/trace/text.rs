//! Splits bytes into bounded lines, in UTF-8, UTF-16 or Latin-1, with any line ending.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::mem::decode_latin1;
use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

use crate::{Error, value};

/// The most characters of a line.
const LINE_MAX: usize = 64 << 10;

/// XML may be one line of any length. It is cut at the first `>` after this many characters.
const MARKUP_PIECE: usize = 1 << 10;

/// The most lines of one quoted CSV field, which bounds the memory that a stray quote takes.
const QUOTED_LINES_MAX: u64 = 64;

/// The lines of an input. It never reads beyond the end of the line that it returns, so it suits pipes.
pub struct Lines<R> {
    input: BufReader<DecodeReaderBytes<R, Vec<u8>>>,
    bytes_read: u64,
    bytes_max: u64,
    /// The last line ended with a carriage return, so a line feed may follow.
    after_return: bool,
    /// The rest of a line that is too long is still to be skipped.
    is_skipping: bool,
    /// Whether the input begins with `<`; none before its first visible character.
    is_markup: Option<bool>,
    /// The last piece was cut from its line, so the next has the same number.
    is_cut: bool,
    returned: VecDeque<(u64, String)>,
    /// The number of the last line.
    pub number: u64,
}

/// Whether a line is empty or a comment.
pub fn is_blank(line: &str) -> bool {
    let line = line.trim_start();
    line.is_empty() || line.starts_with('#') && !begins_with_error_value(line)
}

/// Whether a `#` begins a spreadsheet's error value that other fields follow, and not a comment.
pub fn begins_with_error_value(text: &str) -> bool {
    let Some(at) = text.find([',', ';', '\t', '|', ' ', '=']) else { return false };
    let (first, rest) = text.split_at(at);
    let is_data = if rest.starts_with([' ', '=']) {
        rest.contains("=-") && !first.ends_with('#')
    } else {
        rest.contains(|c: char| c.is_ascii_digit())
    };
    is_data && value::is_error_value(first)
}

pub fn too_large(bytes_max: u64) -> Error {
    Error::Trace(format!("it is larger than {} MiB: split it", bytes_max >> 20))
}

impl<R: Read> Lines<R> {
    pub fn new(input: R, bytes_max: u64) -> Result<Self, Error> {
        // The decoder passes UTF-8 on unchecked, so that a line that is not UTF-8 can be read as Latin-1.
        let mut input = BufReader::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).build(input));
        if input.fill_buf().map_err(Error::io("read the trace"))?.iter().take(2).any(|byte| *byte == 0) {
            return Err(Error::Trace(
                "it is not text, or lacks the byte order mark of UTF-16: save it as UTF-8".to_owned(),
            ));
        }
        let returned = VecDeque::new();
        Ok(Self {
            input,
            bytes_read: 0,
            bytes_max,
            after_return: false,
            is_skipping: false,
            is_markup: None,
            is_cut: false,
            returned,
            number: 0,
        })
    }

    /// Has these lines, with their numbers, read again. The last of them must be the last that was read.
    pub fn put_back(&mut self, lines: impl IntoIterator<Item = (u64, String)>) {
        self.returned.extend(lines);
    }

    /// The next line without its ending. Reading can go on after an [`Error::Line`].
    pub fn next_line(&mut self) -> Result<Option<String>, Error> {
        if let Some((number, line)) = self.returned.pop_front() {
            self.number = number;
            return Ok(Some(line));
        }
        let mut bytes = Vec::new();
        let number = self.number + u64::from(!std::mem::take(&mut self.is_cut));
        loop {
            let Some(byte) = self.byte()? else {
                if bytes.is_empty() {
                    return Ok(None);
                }
                break;
            };
            let after_return = std::mem::replace(&mut self.after_return, byte == b'\r');
            match byte {
                b'\n' if after_return => {}
                b'\n' | b'\r' if self.is_skipping => self.is_skipping = false,
                b'\n' | b'\r' => break,
                _ if self.is_skipping => {}
                _ if bytes.len() == LINE_MAX => {
                    (self.is_skipping, self.number) = (true, number);
                    return Err(Error::at(self.number)(format!("it is longer than {LINE_MAX} characters")));
                }
                b'>' if self.is_markup == Some(true) && bytes.len() >= MARKUP_PIECE => {
                    bytes.push(byte);
                    self.is_cut = true;
                    break;
                }
                _ => bytes.push(byte),
            }
        }
        self.number = number;
        Ok(Some(decode(bytes)))
    }

    fn byte(&mut self) -> Result<Option<u8>, Error> {
        let Some(read) = self.input.by_ref().bytes().next() else { return Ok(None) };
        let byte = read.map_err(Error::io("read the trace"))?;
        self.bytes_read += 1;
        if self.bytes_read > self.bytes_max {
            return Err(too_large(self.bytes_max));
        }
        if byte.is_ascii_graphic() {
            self.is_markup.get_or_insert(byte == b'<');
        }
        Ok(Some(byte))
    }
}

/// A line in UTF-8, or else in Latin-1, without invisible characters.
fn decode(bytes: Vec<u8>) -> String {
    let line = String::from_utf8(bytes).unwrap_or_else(|error| decode_latin1(error.as_bytes()).into_owned());
    // Byte order marks, also those of concatenated files; zero-width spaces; and the end-of-file mark of DOS.
    let invisible = ['\u{feff}', '\u{200b}', '\u{1a}'];
    if line.contains(invisible) { line.replace(invisible, "") } else { line }
}

/// [`Lines`] as UTF-8 for the CSV and XML parsers. It hands over one line at a time, so its line number is the parser's.
pub struct Utf8<R> {
    pub lines: Lines<R>,
    /// The error behind the last failed read.
    pub failure: Option<Error>,
    /// The delimiter of a table.
    delimiter: Option<u8>,
    is_exhausted: bool,
    /// The line of a quote that is not closed yet.
    open_quote: Option<u64>,
    pending: VecDeque<u8>,
}

impl<R: Read> Utf8<R> {
    /// For a table, it drops comments and checks quotes.
    pub fn new(lines: Lines<R>, delimiter: Option<u8>) -> Self {
        Self { lines, failure: None, delimiter, is_exhausted: false, open_quote: None, pending: VecDeque::new() }
    }

    /// Whether the parser has taken all of the input. It may consume a line, and so serves only after the parser's error.
    pub fn is_exhausted(&mut self) -> bool {
        self.is_exhausted || self.pending.is_empty() && matches!(self.lines.next_line(), Ok(None))
    }

    fn refill(&mut self) -> Result<(), Error> {
        while self.pending.is_empty() {
            let line = self.lines.next_line()?;
            if let Some(opened) = self.open_quote
                && (line.is_none() || self.lines.number - opened > QUOTED_LINES_MAX)
            {
                return Err(Error::at(opened)("a quote is not closed".to_owned()));
            }
            self.is_exhausted = line.is_none();
            let Some(line) = line else { break };
            if let Some(delimiter) = self.delimiter {
                if self.open_quote.is_none() && is_blank(&line) {
                    continue;
                }
                let is_open = ends_in_quotes(&line, delimiter, self.open_quote.is_some());
                self.open_quote = is_open.then(|| self.open_quote.unwrap_or(self.lines.number));
            }
            self.pending.extend(line.as_bytes());
            self.pending.push_back(b'\n');
        }
        Ok(())
    }
}

/// Whether a line of CSV ends inside a quoted field. A quote opens one only at its start, so an SSID may contain one.
fn ends_in_quotes(line: &str, delimiter: u8, mut is_open: bool) -> bool {
    let mut may_open = true;
    for byte in line.bytes() {
        if byte == b'"' && (is_open || may_open) {
            (is_open, may_open) = (!is_open, true);
        } else {
            may_open = byte == delimiter;
        }
    }
    is_open
}

impl<R: Read> Read for Utf8<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Err(error) = self.refill() {
            self.failure = Some(error);
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.pending.read(buffer)
    }
}
