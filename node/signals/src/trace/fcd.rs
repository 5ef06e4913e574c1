//! Reads SUMO's floating-car data: `<timestep time>` elements with a `<vehicle id x y>` for each vehicle.

use std::io::Read;

use xml::attribute::OwnedAttribute;
use xml::reader::{ParserConfig2, XmlEvent};

use super::clock::Clock;
use super::selection::Selection;
use super::text::{Lines, Utf8};
use super::{Emit, Entry, Format};
use crate::error::quoted;
use crate::{Error, Sample};

/// The most bytes of a comment or an attribute.
const TEXT_MAX: usize = 1 << 20;

/// Floating-car data has three levels, and its metadata two more.
const DEPTH_MAX: usize = 16;

pub fn read(lines: Lines<impl Read>, selection: &mut Selection, emit: Emit<'_>) -> Result<(), Error> {
    // `Lines` has decoded the file, whatever it declares.
    let mut reader = ParserConfig2::new()
        .override_encoding(Some(xml::Encoding::Utf8))
        .ignore_invalid_encoding_declarations(true)
        .max_data_length(TEXT_MAX)
        .max_attribute_length(TEXT_MAX)
        .ignore_comments(false)
        .create_reader(Utf8::new(lines, false));
    let mut document = Document { selection, clock: Clock::new(Some(1000.0)), time: String::new(), depth: 0 };
    loop {
        let event = reader.next();
        let input = reader.source_mut();
        let line = input.lines.number;
        let malformed = |error: xml::reader::Error| Error::at(line)(format!("malformed XML: {}", error.msg()));
        match event.map_err(|error| input.failure.take().unwrap_or_else(|| malformed(error)))? {
            // SUMO repeats its configuration in a comment.
            XmlEvent::Comment(text) if text.contains("<fcd-output ") => {
                document.selection.is_geographic = Some(text.contains("<fcd-output.geo value=\"true\""));
            }
            XmlEvent::StartElement { name, attributes, .. } => {
                if let Some(entry) = document.element(&name.local_name, &attributes, line).map_err(Error::at(line))?
                    && !emit(Ok(entry))
                {
                    return Ok(());
                }
            }
            XmlEvent::EndElement { .. } => document.depth -= 1,
            XmlEvent::EndDocument => return document.selection.finish(),
            _ => {}
        }
    }
}

struct Document<'a> {
    selection: &'a mut Selection,
    clock: Clock,
    /// The time of the present step.
    time: String,
    depth: usize,
}

impl Document<'_> {
    fn element(&mut self, name: &str, attributes: &[OwnedAttribute], line: u64) -> Result<Option<Entry>, String> {
        let get = |key: &str| {
            let found = attributes.iter().find(|attribute| attribute.name.local_name == key);
            found.map(|attribute| attribute.value.trim()).ok_or_else(|| format!("<{name}> has no attribute `{key}`"))
        };
        self.depth += 1;
        match name {
            _ if self.depth > DEPTH_MAX => return Err("the elements are nested too deeply".to_owned()),
            _ if self.depth == 1 && name != "fcd-export" => {
                return Err(format!(
                    "the root element is {}: expected the output of `sumo --fcd-output`",
                    quoted(name)
                ));
            }
            "timestep" => get("time")?.clone_into(&mut self.time),
            "vehicle" if self.selection.takes(get("id")?)? => {
                let after = Some(self.clock.advance(&self.time)?);
                let position = Some(self.selection.position(get("x")?, get("y")?)?);
                let sample = Sample { position, ..Sample::default() };
                return Ok(Some(Entry { format: Format::FloatingCar, line, after, sample }));
            }
            _ => {}
        }
        Ok(None)
    }
}
