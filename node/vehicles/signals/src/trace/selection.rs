//! Picks one vehicle of a trace, and places its coordinates on the Earth.

use godwit_protocol::vehicle::Position;

use crate::error::quoted;
use crate::{Error, value};

/// SUMO writes degrees with six decimals and metres with two.
const DEGREE_DECIMALS_MIN: usize = 5;

/// The state of `[NAME][@LAT,LON]` while a trace is read.
pub struct Selection {
    name: Option<String>,
    origin: Position,
    /// The first vehicle of the trace.
    first: Option<String>,
    is_found: bool,
    /// Whether `x` and `y` are degrees. If the trace does not say, its first coordinates decide.
    pub is_geographic: Option<bool>,
}

impl Selection {
    pub fn parse(text: Option<&str>) -> Result<Self, Error> {
        let text = text.unwrap_or_default();
        let placed = text.rsplit_once('@').and_then(|(name, origin)| {
            let (lat, lon) = origin.split_once(',')?;
            Some((name, value::number(lat)?, value::number(lon)?))
        });
        let (name, lat, lon) = placed.unwrap_or((text, 0.0, 0.0));
        let origin = value::position(lat, lon).map_err(Error::Trace)?;
        let name = (!name.is_empty()).then(|| name.to_owned());
        Ok(Self { name, origin, first: None, is_found: false, is_geographic: None })
    }

    /// Takes the name, for a member of an archive or a track.
    pub fn take_name(&mut self) -> Option<String> {
        self.name.take()
    }

    /// Fails if a vehicle is named, for a trace that has none.
    pub fn refuse_name(&self) -> Result<(), Error> {
        match &self.name {
            Some(name) => Err(Error::Trace(format!("it names no vehicles, so {} selects nothing", quoted(name)))),
            None => Ok(()),
        }
    }

    /// Whether this is the selected vehicle. Without a name, the trace must have only one.
    pub fn takes(&mut self, vehicle: &str) -> Result<bool, String> {
        let first = self.first.get_or_insert_with(|| vehicle.to_owned());
        let is_taken = match &self.name {
            Some(name) => name == vehicle,
            None if first == vehicle => true,
            None => {
                let (first, second) = (quoted(first), quoted(vehicle));
                return Err(format!(
                    "there are several vehicles, such as {first} and {second}: select one with FILE#VEHICLE"
                ));
            }
        };
        self.is_found |= is_taken;
        Ok(is_taken)
    }

    /// Fails if the named vehicle did not occur.
    pub fn finish(&self) -> Result<(), Error> {
        match (&self.name, &self.first) {
            (Some(name), Some(first)) if !self.is_found => {
                Err(Error::Trace(format!("it has no vehicle {}; its first is {}", quoted(name), quoted(first))))
            }
            _ => Ok(()),
        }
    }

    /// The position of SUMO's coordinates: longitude and latitude, or metres east and north of the origin.
    pub fn position(&mut self, x: &str, y: &str) -> Result<Position, String> {
        let (east, north) = (value::coordinate(x)?, value::coordinate(y)?);
        let is_fine =
            |text: &str| text.rsplit_once(['.', ',']).is_some_and(|(_, end)| end.len() >= DEGREE_DECIMALS_MIN);
        let degrees = value::position(north, east);
        if *self.is_geographic.get_or_insert(degrees.is_ok() && (is_fine(x) || is_fine(y))) {
            degrees
        } else {
            value::displaced(self.origin, east, north)
        }
    }
}
