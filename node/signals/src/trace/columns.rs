//! Recognises a table's header and the meaning of its columns.
//!
//! A long table has a row for each time and transmitter. A wide one has a row for each time, and a column for each transmitter.

use csv::StringRecord;

use crate::error::quoted;
use crate::value;

// Names are compared in lower case, without spaces and punctuation. An earlier name of a list is preferred.
const MILLISECONDS: &[&str] =
    &["ms", "tms", "timems", "timestampms", "elapsedms", "offsetms", "afterms", "millis", "milliseconds"];
const SECONDS: &[&str] =
    &["s", "times", "timestamps", "timesec", "elapseds", "sec", "secs", "seconds", "timesteptime", "timestep"];
const TIME: &[&str] = &["timestamp", "datetime", "time", "timeutc", "t", "ts", "elapsed"];
const VEHICLE: &[&str] = &["vehicle", "vehicleid"];
const TRANSMITTER: &[&str] =
    &["site", "sitename", "siteid", "bssid", "rawcellid", "cellid", "cell", "transmitter", "ap", "name"];
const SIGNAL: &[&str] = &[
    "dbm",
    "signaldbm",
    "signal",
    "signalstrength",
    "signalstrengthdbm",
    "rsrp",
    "rsrpdbm",
    "rssi",
    "rssidbm",
    "level",
];
const SERVING: &[&str] = &["serving", "servingsite", "servingcell"];
const LATITUDE: &[&str] = &["latitude", "lat", "latdeg"];
const LONGITUDE: &[&str] = &["longitude", "lon", "lng", "long", "londeg"];
const X: &[&str] = &["xm", "x", "vehiclex"];
const Y: &[&str] = &["ym", "y", "vehicley"];

/// Columns of a wide table that are not transmitters.
const OTHER: &[&str] = &[
    "",
    "unnamed0",
    "index",
    "id",
    "row",
    "date",
    "note",
    "notes",
    "comment",
    "comments",
    "remark",
    "remarks",
    "description",
    "speed",
    "speedmps",
    "speedms",
    "speedkmh",
    "heading",
    "bearing",
    "course",
    "angle",
    "alt",
    "altitude",
    "accuracy",
    "z",
    "type",
    "pos",
    "lane",
    "slope",
    "acceleration",
];

/// The indices of a table's columns.
pub struct Columns {
    pub time: usize,
    pub time_unit_ms: Option<f64>,
    pub vehicle: Option<usize>,
    pub signals: Signals,
    pub serving: Option<usize>,
    /// Latitude and longitude.
    pub degrees: Option<(usize, usize)>,
    /// SUMO's `x` and `y`.
    pub plane: Option<(usize, usize)>,
    pub is_in_metres: bool,
}

/// The columns that hold signals.
pub enum Signals {
    Long {
        transmitter: usize,
        dbm: usize,
    },
    /// Each column with its transmitter; none in a table of positions.
    Wide(Vec<(usize, String)>),
}

fn key(heading: &str) -> String {
    heading.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

fn is_time(key: &str) -> bool {
    [MILLISECONDS, SECONDS, TIME].iter().any(|names| names.contains(&key))
}

/// The delimiter of a line that is a header: one that separates a time column from another column.
pub fn delimiter(line: &str) -> Option<u8> {
    [b'\t', b';', b',', b'|'].into_iter().find(|delimiter| {
        let keys: Vec<String> = line.split(char::from(*delimiter)).map(key).filter(|key| !key.is_empty()).collect();
        keys.len() > 1 && keys.iter().any(|key| is_time(key))
    })
}

impl Columns {
    pub fn of(header: &StringRecord) -> Result<Self, String> {
        let keys: Vec<String> = header.iter().map(key).collect();
        let find = |names: &[&str]| names.iter().find_map(|name| keys.iter().position(|key| key == name));
        // `t_s` has a unit, and `ts` is short for timestamp.
        let t_s = header.iter().position(|heading| key(heading) == "ts" && heading.len() > 2);
        let times = [(find(MILLISECONDS), Some(1.0)), (find(SECONDS).or(t_s), Some(1000.0)), (find(TIME), None)];
        let time = times.into_iter().find_map(|(column, unit_ms)| Some((column?, unit_ms)));
        let (time, time_unit_ms) = time.ok_or("the header has no time column, such as `time_ms` or `time_s`")?;
        let pair = |first, second, names: &str| match (find(first), find(second)) {
            (Some(_), None) | (None, Some(_)) => Err(format!("the header has only one of {names}")),
            (first, second) => Ok(first.zip(second)),
        };
        let (degrees, plane) = (pair(LATITUDE, LONGITUDE, "latitude and longitude")?, pair(X, Y, "x and y")?);
        let signals = match (find(TRANSMITTER), find(SIGNAL)) {
            (Some(transmitter), Some(dbm)) => Signals::Long { transmitter, dbm },
            (None, None) => Signals::Wide(transmitters(header)?),
            _ => return Err("the header needs both a `site` and a `dbm` column, or a column for each site".to_owned()),
        };
        if matches!(&signals, Signals::Wide(columns) if columns.is_empty()) && degrees.or(plane).is_none() {
            return Err("the header has no column for signals or positions".to_owned());
        }
        // A row of G-NetTrack, which has this column, describes the serving cell.
        let serving = find(SERVING).or(find(&["networkmode"]).and(find(TRANSMITTER)));
        let is_in_metres = find(&["xm"]).is_some();
        Ok(Self { time, time_unit_ms, vehicle: find(VEHICLE), signals, serving, degrees, plane, is_in_metres })
    }
}

/// The transmitters of a wide table, from headings such as `porto`, `porto_dbm` or `porto (dBm)`.
fn transmitters(header: &StringRecord) -> Result<Vec<(usize, String)>, String> {
    let mut found: Vec<(usize, String)> = Vec::new();
    for (column, heading) in header.iter().enumerate() {
        let key = key(heading);
        let is_known = [VEHICLE, SERVING, LATITUDE, LONGITUDE, X, Y, OTHER].iter().any(|names| names.contains(&&*key));
        let is_of_sumo = ["vehicle_", "person_", "container_"].iter().any(|prefix| heading.starts_with(prefix));
        if is_known || is_of_sumo || is_time(&key) {
            continue;
        }
        let name = ["(dbm)", "[dbm]", "_dbm", " dbm"].into_iter().fold(heading, value::strip_unit);
        if found.iter().any(|(_, earlier)| earlier.eq_ignore_ascii_case(name)) {
            return Err(format!("the column {} occurs twice", quoted(name)));
        }
        found.push((column, name.to_owned()));
    }
    Ok(found)
}
