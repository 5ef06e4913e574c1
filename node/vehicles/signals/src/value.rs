//! Parses numbers, signal strengths and positions as people and spreadsheets write them.

use godwit_protocol::Dbm;
use godwit_protocol::vehicle::Position;

use crate::error::quoted;

/// The most transmitters in one sample. A Wi-Fi scan in a city finds about a hundred.
pub const SIGNALS_MAX: usize = 256;

/// The length of a degree of latitude.
const METRES_PER_DEGREE: f64 = 111_195.0;

/// A finite number, with a decimal point or comma and any kind of minus sign.
pub fn number(text: &str) -> Option<f64> {
    let plain = |c| match c {
        '\u{2212}' | '\u{2010}'..='\u{2014}' | '\u{ff0d}' => '-',
        ',' => '.',
        other => other,
    };
    text.trim().chars().map(plain).collect::<String>().parse().ok().filter(|number: &f64| number.is_finite())
}

/// Whether a field is a spreadsheet's error value in any language, such as `#DIV/0!`, `#N/A` or the `####` of a narrow column.
pub fn is_error_value(field: &str) -> bool {
    let Some(name) = field.strip_prefix('#') else { return false };
    let is_word = name.chars().all(|c| c.is_uppercase() || "0/_.¡¿!?".contains(c));
    let is_marked = name.ends_with(['!', '?']) || name.contains('/');
    is_word && is_marked && name.starts_with(|c: char| c.is_uppercase() || "¡¿".contains(c))
        || ["NV", "SAKNAS", "YOK", "GETTING_DATA"].contains(&name)
        || name.len() > 1 && name.bytes().all(|byte| byte == b'#')
}

/// The nearest integer; halves are rounded away from zero.
#[allow(clippy::cast_possible_truncation)] // the cast saturates, and callers check the range
pub fn rounded(number: f64) -> i64 {
    number.round() as i64
}

/// The text without a unit at its end, in any letter case.
pub fn strip_unit<'a>(text: &'a str, unit: &str) -> &'a str {
    match text.len().checked_sub(unit.len()).and_then(|at| text.split_at_checked(at)) {
        Some((rest, end)) if end.eq_ignore_ascii_case(unit) => rest.trim_end(),
        _ => text,
    }
}

/// A signal strength, rounded to whole dBm.
pub fn dbm(text: &str) -> Result<Dbm, String> {
    let whole = number(strip_unit(text.trim(), "dbm")).filter(|dbm| (-200.0..=0.0).contains(dbm)).map(rounded);
    let dbm = whole.and_then(|whole| i16::try_from(whole).ok()).map(Dbm);
    dbm.ok_or_else(|| format!("{} is not a signal strength: expected -200 to 0 dBm, such as -72", quoted(text)))
}

/// An angle in decimal degrees, or a distance in metres.
pub fn coordinate(text: &str) -> Result<f64, String> {
    number(text.trim().trim_end_matches('°'))
        .ok_or_else(|| format!("{} is not a coordinate: expected a decimal number, such as -8.61", quoted(text)))
}

/// A position from degrees.
pub fn position(lat: f64, lon: f64) -> Result<Position, String> {
    let e7 = |degrees: f64, most: f64| i32::try_from(rounded(degrees * 1e7)).ok().filter(|_| degrees.abs() <= most);
    match (e7(lat, 90.0), e7(lon, 180.0)) {
        (Some(lat_e7), Some(lon_e7)) => Ok(Position { lat_e7, lon_e7 }),
        _ => Err(format!("latitude {lat} and longitude {lon} are no position: expected degrees within ±90 and ±180")),
    }
}

/// The position that lies some metres east and north of an origin, by the equirectangular projection.
pub fn displaced(origin: Position, east_m: f64, north_m: f64) -> Result<Position, String> {
    let (lat, lon) = (f64::from(origin.lat_e7) / 1e7, f64::from(origin.lon_e7) / 1e7);
    position(lat + north_m / METRES_PER_DEGREE, lon + east_m / (METRES_PER_DEGREE * lat.to_radians().cos()))
}

/// Sets a transmitter's signal, replacing an earlier one of that name.
pub fn set_signal(signals: &mut Vec<(String, Dbm)>, name: &str, dbm: Dbm) -> Result<(), String> {
    signals.retain(|(known, _)| !known.eq_ignore_ascii_case(name));
    if signals.len() >= SIGNALS_MAX {
        return Err(format!("one measurement has more than {SIGNALS_MAX} signals"));
    }
    signals.push((name.to_owned(), dbm));
    Ok(())
}

/// The strongest signals of a scan, strongest first, each transmitter once.
pub fn strongest(mut signals: Vec<(String, Dbm)>) -> Vec<(String, Dbm)> {
    signals.sort_by_key(|(_, dbm)| std::cmp::Reverse(dbm.0));
    let mut seen = std::collections::HashSet::new();
    signals.into_iter().filter(|(name, _)| seen.insert(name.clone())).take(SIGNALS_MAX).collect()
}
