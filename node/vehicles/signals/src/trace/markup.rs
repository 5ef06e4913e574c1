//! Parses XML within limits, and passes its events to the reader that the root element calls for.

use std::io::Read;

use xml::attribute::OwnedAttribute;
use xml::reader::{EventReader, ParserConfig, XmlEvent};

use super::fcd::FloatingCar;
use super::gpx::Gpx;
use super::selection::Selection;
use super::text::{Lines, Utf8};
use super::{Emit, Entry, Fault, deliver};
use crate::Error;
use crate::error::quoted;

/// The most bytes of a text, a comment or an attribute.
const TEXT_MAX: usize = 1 << 20;

/// GPX has four levels, and its extensions a few more.
const DEPTH_MAX: usize = 16;

/// An event inside the root element.
pub enum Event<'a> {
    Start(Attributes<'a>),
    Text(&'a str),
    End,
}

/// The attributes of an element.
pub struct Attributes<'a> {
    element: &'a str,
    all: &'a [OwnedAttribute],
}

impl<'a> Attributes<'a> {
    pub fn get(&self, key: &str) -> Result<&'a str, String> {
        let found = self.all.iter().find(|attribute| attribute.name.local_name == key);
        let missing = || format!("<{}> has no attribute `{key}`", self.element);
        found.map(|attribute| attribute.value.trim()).ok_or_else(missing)
    }
}

/// The reader of one XML format.
pub trait Document {
    /// Takes an event of the element at `path` below the root, and returns the entry that it completes.
    fn event(&mut self, path: &[&str], event: Event<'_>, line: u64) -> Result<Option<Entry>, Fault>;

    /// Fails if the document lacked what was asked for.
    fn finish(&self) -> Result<(), Error>;
}

pub fn read(lines: Lines<impl Read>, selection: &mut Selection, emit: Emit<'_>) -> Result<(), Error> {
    // `Lines` has decoded the file, whatever it declares.
    let mut reader = ParserConfig::new()
        .override_encoding(Some(xml::Encoding::Utf8))
        .ignore_invalid_encoding_declarations(true)
        .max_data_length(TEXT_MAX)
        .max_attribute_length(TEXT_MAX)
        .ignore_comments(false)
        .cdata_to_characters(true)
        .create_reader(Utf8::new(lines, None));
    let root = loop {
        match next(&mut reader).map_err(Error::into_refusal)? {
            XmlEvent::Comment(text) => super::fcd::configure(selection, &text),
            XmlEvent::StartElement { name, .. } => break name.local_name,
            _ => {}
        }
    };
    match root.as_str() {
        "fcd-export" => walk(reader, &mut FloatingCar::new(selection), emit),
        "gpx" => walk(reader, &mut Gpx::new(selection.take_name()), emit),
        _ => Err(Error::at(reader.source().lines.number)(format!(
            "the root element is {}: expected GPX or the output of `sumo --fcd-output`",
            quoted(&root)
        ))),
    }
}

fn walk<R: Read>(mut reader: EventReader<Utf8<R>>, document: &mut dyn Document, emit: Emit<'_>) -> Result<(), Error> {
    let mut path: Vec<String> = Vec::new();
    loop {
        let parsed = match next(&mut reader) {
            Err(cut @ Error::Skipped { .. }) => {
                return if emit(Err(cut)) { document.finish() } else { Ok(()) };
            }
            other => other?,
        };
        let line = reader.source().lines.number;
        let event = match &parsed {
            XmlEvent::StartElement { .. } if path.len() + 1 >= DEPTH_MAX => {
                return Err(Error::at(line)("the elements are nested too deeply".to_owned()));
            }
            XmlEvent::StartElement { name, attributes, .. } => {
                path.push(name.local_name.clone());
                Event::Start(Attributes { element: &name.local_name, all: attributes })
            }
            XmlEvent::Characters(text) => Event::Text(text),
            XmlEvent::EndElement { .. } => Event::End,
            XmlEvent::EndDocument => return document.finish(),
            _ => continue,
        };
        let is_end = matches!(event, Event::End);
        let outcome = document.event(&path.iter().map(String::as_str).collect::<Vec<_>>(), event, line);
        if is_end {
            path.pop();
        }
        if !deliver(outcome, line, emit)? {
            return Ok(());
        }
    }
}

/// The next event. The cut end of a file, which a logger leaves when it loses power, is an [`Error::Skipped`].
fn next<R: Read>(reader: &mut EventReader<Utf8<R>>) -> Result<XmlEvent, Error> {
    reader.next().map_err(|error| {
        let input = reader.source_mut();
        let (line, reason) = (input.lines.number, format!("malformed XML: {}", error.msg()));
        match input.failure.take() {
            Some(failure) => failure,
            None if input.is_exhausted() => {
                Error::Skipped { line, reason: format!("{reason}; the file seems to be cut short") }
            }
            None => Error::Line { line, reason },
        }
    })
}
