//! Reads SUMO's floating-car data: `<timestep time>` elements with a `<vehicle id x y>` for each vehicle.

use super::clock::Clock;
use super::markup::{Attributes, Document, Event};
use super::selection::Selection;
use super::{Entry, Fault, Format};
use crate::{Error, Sample};

/// Takes the kind of coordinates from the comment in which SUMO repeats its configuration.
pub fn configure(selection: &mut Selection, comment: &str) {
    if comment.contains("<fcd-output ") {
        selection.is_geographic = Some(comment.contains("<fcd-output.geo value=\"true\""));
    }
}

pub struct FloatingCar<'a> {
    selection: &'a mut Selection,
    clock: Clock,
    /// The time of the present step.
    time: String,
}

impl<'a> FloatingCar<'a> {
    pub fn new(selection: &'a mut Selection) -> Self {
        Self { selection, clock: Clock::new(Some(1000.0)), time: String::new() }
    }

    fn vehicle(&mut self, attributes: &Attributes<'_>, line: u64) -> Result<Option<Entry>, Fault> {
        if !self.selection.takes(attributes.get("id")?).map_err(Fault::Trace)? {
            return Ok(None);
        }
        let after = Some(self.clock.advance(&self.time)?);
        let position = Some(self.selection.position(attributes.get("x")?, attributes.get("y")?)?);
        Ok(Some(Entry { format: Format::FloatingCar, line, after, sample: Sample { position, ..Sample::default() } }))
    }
}

impl Document for FloatingCar<'_> {
    fn event(&mut self, path: &[&str], event: Event<'_>, line: u64) -> Result<Option<Entry>, Fault> {
        match (path, event) {
            ([.., "timestep"], Event::Start(attributes)) => {
                attributes.get("time").map_err(Fault::Trace)?.clone_into(&mut self.time);
                Ok(None)
            }
            ([.., "vehicle"], Event::Start(attributes)) => self.vehicle(&attributes, line),
            _ => Ok(None),
        }
    }

    fn finish(&self) -> Result<(), Error> {
        self.selection.finish()
    }
}
