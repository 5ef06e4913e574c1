//! Recognises a table's header and the meaning of its columns.
//!
//! A long table has a row for each time and transmitter. A wide one has a row for each time, and a column for each transmitter.

use csv::StringRecord;

use super::clock;
use crate::error::quoted;
use crate::value;

// Names are compared in lower case, without spaces and punctuation. An earlier name of a list is preferred.
const MILLISECONDS: &[&str] =
    &["ms", "tms", "timems", "timestampms", "elapsedms", "offsetms", "afterms", "millis", "milliseconds"];
const SECONDS: &[&str] =
    &["s", "times", "timestamps", "timesec", "elapseds", "sec", "secs", "seconds", "timesteptime", "timestep"];
const TIME: &[&str] = &[
    "timestamp",
    "datetime",
    "time",
    "timeutc",
    "t",
    "ts",
    "elapsed",
    "firstseen",
    "lastseen",
    "gpstime",
    "unixtime",
    "utctime",
    "localtime",
    "measuredat",
];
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
// These may be the names of sites in a wide table, so they count only if the table has both a transmitter and a signal.
const TRANSMITTER_TOO: &[&str] =
    &["mac", "macaddress", "eci", "nci", "cellidentity", "ci", "cid", "ecgi", "cgi", "pci", "ssid"];
const SIGNAL_TOO: &[&str] = &["ssrsrp", "rscp", "rxlev", "rxlevel", "signallevel", "leveldbm", "rss"];
/// Columns whose cell id may be unique only within a node.
const SHORT_CELL: &[&str] = &["cellid", "cell", "ci", "cid"];
/// Base stations and radio network controllers, then GSM's location area.
const NODE: &[&str] = &[
    "node", "nodeid", "enb", "enbid", "enodeb", "enodebid", "gnb", "gnbid", "gnodeb", "gnodebid", "rnc", "rncid", "lac",
];
/// Columns of G-NetTrack, each of whose rows describes the serving cell.
const TECHNOLOGY: &[&str] = &["networkmode", "networktech"];
const SERVING: &[&str] = &["serving", "servingsite", "servingcell"];
const LATITUDE: &[&str] = &["latitude", "lat", "latdeg", "currentlatitude"];
const LONGITUDE: &[&str] = &["longitude", "lon", "lng", "long", "londeg", "currentlongitude"];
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

pub const NO_TIME: &str = "the header has no time column: name it `time_ms`, `time_s` or `timestamp`";

const DELIMITERS: [u8; 4] = *b"\t;,|";

/// The indices of a table's columns.
pub struct Columns {
    pub time: usize,
    pub time_unit_ms: Option<f64>,
    pub vehicle: Option<usize>,
    pub signals: Signals,
    pub serving: Option<usize>,
    /// Each row of this long table describes the serving cell.
    pub is_all_serving: bool,
    /// Latitude and longitude.
    pub degrees: Option<(usize, usize)>,
    /// SUMO's `x` and `y`.
    pub plane: Option<(usize, usize)>,
    pub is_in_metres: bool,
    /// The position 0,0 stands for no fix, as in WiGLE's CSV.
    pub is_zero_void: bool,
}

/// The columns that hold signals.
pub enum Signals {
    Long {
        transmitter: usize,
        /// The columns that may qualify a short cell id, the preferred one first.
        nodes: Vec<usize>,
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

/// The delimiter of a line that is a header: one that separates a time column from another column. A title such as
/// `Time,12:30:05` is none.
pub fn delimiter(line: &str) -> Option<u8> {
    DELIMITERS.into_iter().find(|delimiter| {
        let headings = || line.split(char::from(*delimiter));
        let keys: Vec<String> = headings().map(key).filter(|key| !key.is_empty()).collect();
        keys.len() > 1 && keys.iter().any(|key| is_time(key)) && !headings().any(|text| clock::is_stamp(text.trim()))
    })
}

/// Whether a line that is no header has a column of signals or positions, and so would be one with a time column.
pub fn lacks_only_time(line: &str) -> bool {
    let is_known = |heading| [SIGNAL, SIGNAL_TOO, LATITUDE].iter().any(|names| names.contains(&&*key(heading)));
    DELIMITERS
        .into_iter()
        .map(char::from)
        .any(|delimiter| line.contains(delimiter) && line.split(delimiter).any(is_known))
}

impl Columns {
    pub fn of(header: &StringRecord) -> Result<Self, String> {
        let keys: Vec<String> = header.iter().map(key).collect();
        let find = |names: &[&str]| position(&keys, names);
        // `t_s` has a unit, and `ts` is short for timestamp.
        let t_s = header.iter().position(|heading| key(heading) == "ts" && heading.len() > 2);
        let times = [(find(MILLISECONDS), Some(1.0)), (find(SECONDS).or(t_s), Some(1000.0)), (find(TIME), None)];
        let time = times.into_iter().find_map(|(column, unit_ms)| Some((column?, unit_ms)));
        let (time, time_unit_ms) = time.ok_or(NO_TIME)?;
        let pair = |first, second, names: &str| match (find(first), find(second)) {
            (Some(_), None) | (None, Some(_)) => Err(format!("the header has only one of {names}")),
            (first, second) => Ok(first.zip(second)),
        };
        let (degrees, plane) = (pair(LATITUDE, LONGITUDE, "latitude and longitude")?, pair(X, Y, "x and y")?);
        let signals = Signals::of(header, &keys)?;
        if matches!(&signals, Signals::Wide(columns) if columns.is_empty()) && degrees.or(plane).is_none() {
            return Err("the header has no column for signals or positions".to_owned());
        }
        let serving = find(SERVING);
        Ok(Self {
            time,
            time_unit_ms,
            vehicle: find(VEHICLE),
            signals,
            serving,
            is_all_serving: serving.is_none() && find(TECHNOLOGY).is_some(),
            degrees,
            plane,
            is_in_metres: find(&["xm"]).is_some(),
            is_zero_void: find(&["currentlatitude"]).is_some(),
        })
    }
}

impl Signals {
    fn of(header: &StringRecord, keys: &[String]) -> Result<Self, String> {
        let find = |names: &[&str]| position(keys, names);
        let (transmitter, dbm) = (find(TRANSMITTER), find(SIGNAL));
        if let Some((transmitter, dbm)) = transmitter.or(find(TRANSMITTER_TOO)).zip(dbm.or(find(SIGNAL_TOO))) {
            let nodes = if SHORT_CELL.contains(&&*keys[transmitter]) { NODE } else { &[] };
            return Ok(Self::Long { transmitter, nodes: nodes.iter().filter_map(|node| find(&[node])).collect(), dbm });
        }
        let (found, missing) = match (transmitter, dbm) {
            (Some(found), _) => (found, "the signal: name it `dbm`, `rsrp` or `rssi`"),
            (_, Some(found)) => (found, "the transmitter: name it `site`, `cell` or `bssid`"),
            (None, None) => return transmitters(header).map(Self::Wide),
        };
        Err(format!("the header has {}, but no column for {missing}", quoted(&header[found])))
    }
}

/// The column with the earliest of these names.
fn position(keys: &[String], names: &[&str]) -> Option<usize> {
    names.iter().find_map(|name| keys.iter().position(|key| key == name))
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
