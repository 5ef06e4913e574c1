//! Reads the track points of GPX 1.0 and 1.1: `<trk>`, `<trkseg>` and `<trkpt lat lon>` with a `<time>`.
//!
//! Routes and waypoints are plans, not recordings, and are ignored.

use godwit_protocol::vehicle::Position;

use super::clock::{self, Clock};
use super::markup::{Attributes, Document, Event};
use super::{Entry, Fault, Format};
use crate::error::quoted;
use crate::{Error, Sample, value};

/// The most tracks that an error lists.
const LISTED_MAX: usize = 8;

/// The most bytes that are kept of a name, a time or a fix.
const FIELD_MAX: usize = 1024;

const NO_TIME: &str = "the track point has no <time>, and a trace is replayed by its times: \
    export a recorded track with its timestamps, not a planned route";

#[derive(Default)]
pub struct Gpx {
    /// The label of the selected track. Without one, all tracks follow each other.
    wanted: Option<String>,
    track: Track,
    /// The labels of the first tracks that have points.
    labels: Vec<String>,
    point: Point,
    clock: Clock,
    /// The label of the last entry's track.
    last_track: Option<String>,
    has_selected_points: bool,
}

#[derive(Default)]
struct Track {
    /// Its place in the file, from 1.
    number: u64,
    name: String,
}

#[derive(Default)]
struct Point {
    line: u64,
    /// None for a point that is skipped or not selected.
    position: Option<Position>,
    time: String,
    fix: String,
}

impl Track {
    /// Its name on one line, or its number if it has no name.
    fn label(&self) -> String {
        let name = self.name.split_whitespace().collect::<Vec<_>>().join(" ");
        if name.is_empty() { self.number.to_string() } else { name }
    }
}

impl Gpx {
    pub fn new(wanted: Option<String>) -> Self {
        Self { wanted, ..Self::default() }
    }

    fn begin_point(&mut self, attributes: &Attributes<'_>, line: u64) -> Result<(), String> {
        self.point = Point { line, ..Point::default() };
        let label = self.track.label();
        if self.wanted.as_ref().is_none_or(|wanted| *wanted == label) {
            self.has_selected_points = true;
            let degrees = |key| value::coordinate(attributes.get(key)?);
            self.point.position = Some(value::position(degrees("lat")?, degrees("lon")?)?);
        }
        if self.labels.len() < LISTED_MAX && !self.labels.contains(&label) {
            self.labels.push(label);
        }
        Ok(())
    }

    fn end_point(&mut self) -> Result<Option<Entry>, Fault> {
        let Point { line, position, time, fix } = std::mem::take(&mut self.point);
        if position.is_none() {
            return Ok(None);
        }
        let time = time.trim();
        if time.is_empty() {
            return Err(Fault::Line(NO_TIME.to_owned()));
        }
        if fix.trim() == "none" {
            return Err(Fault::Line("the track point was logged without a fix".to_owned()));
        }
        if !clock::is_dated(time) {
            return Err(Fault::Line(format!("{} is not a time such as 2024-05-17T12:30:05Z", quoted(time))));
        }
        let label = self.track.label();
        let after = self.clock.advance(time).map_err(|fault| match &self.last_track {
            Some(last) if *last != label => Fault::Trace(format!(
                "the track {} does not follow {} in time: select one with FILE#NAME",
                quoted(&label),
                quoted(last)
            )),
            _ => fault,
        })?;
        self.last_track = Some(label);
        let sample = Sample { position, ..Sample::default() };
        Ok(Some(Entry { format: Format::Gpx, line, after: Some(after), sample }))
    }
}

/// Adds a piece of an element's text, which a comment may have split.
fn append(field: &mut String, text: &str) -> Result<(), Fault> {
    if field.len() + text.len() > FIELD_MAX {
        return Err(Fault::Trace(format!("a name, time or fix is longer than {FIELD_MAX} bytes: shorten it")));
    }
    field.push_str(text);
    Ok(())
}

impl Document for Gpx {
    fn event(&mut self, path: &[&str], event: Event<'_>, line: u64) -> Result<Option<Entry>, Fault> {
        match (path, event) {
            (["trk"], Event::Start(_)) => self.track = Track { number: self.track.number + 1, name: String::new() },
            (["trk", "name"], Event::Text(text)) => append(&mut self.track.name, text)?,
            (["trk", .., "trkpt"], Event::Start(attributes)) => self.begin_point(&attributes, line)?,
            (["trk", .., "trkpt", "time"], Event::Text(text)) => append(&mut self.point.time, text)?,
            (["trk", .., "trkpt", "fix"], Event::Text(text)) => append(&mut self.point.fix, text)?,
            (["trk", .., "trkpt"], Event::End) => return self.end_point(),
            _ => {}
        }
        Ok(None)
    }

    fn finish(&self) -> Result<(), Error> {
        let reason = match &self.wanted {
            _ if self.has_selected_points => return Ok(()),
            Some(wanted) if !self.labels.is_empty() => {
                let labels: Vec<_> = self.labels.iter().map(|label| quoted(label)).collect();
                format!("it has no track {} with points: select one such as {}", quoted(wanted), labels.join(", "))
            }
            _ => {
                "it has no track points, and routes and waypoints are not replayed: export a recorded track".to_owned()
            }
        };
        Err(Error::Trace(reason))
    }
}
