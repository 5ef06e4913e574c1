//! Binds a data directory to one machine, so that a copy of the disk does not run as a second instance of its site.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::json;
use super::layout::MACHINE;

/// The files below `/sys` that may identify the board. Only root can read those of DMI.
const SOURCES: [&str; 4] = [
    "class/dmi/id/board_serial",
    "class/dmi/id/product_serial",
    "class/dmi/id/product_uuid",
    "firmware/devicetree/base/serial-number",
];

/// Parts of what vendors leave in place of a serial number, in lower case.
const PLACEHOLDERS: [&str; 12] = [
    "default",
    "to be filled",
    "o.e.m",
    "serial",
    "not ",
    "none",
    "unknown",
    "invalid",
    "empty",
    "n/a",
    "123456789",
    "03000200-0400-0500-0006-000700080009",
];

/// A board's serial numbers, by their sources. Many boards have none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Board(BTreeMap<String, String>);

impl Board {
    /// This machine's.
    pub fn here() -> Self {
        Self::read(Path::new("/sys"))
    }

    fn read(sys: &Path) -> Self {
        let serial_at = |source: &str| serial(&std::fs::read_to_string(sys.join(source)).ok()?);
        Self(SOURCES.into_iter().filter_map(|source| Some((source.to_owned(), serial_at(source)?))).collect())
    }

    /// Whether the two are known to be different boards. One without a readable serial number may be any.
    fn differs_from(&self, other: &Self) -> bool {
        let shared = self.0.iter().filter_map(|(source, own)| Some(own == other.0.get(source)?));
        let matches: Vec<bool> = shared.collect();
        !self.0.is_empty() && !other.0.is_empty() && (matches.is_empty() || matches.contains(&false))
    }
}

/// The serial number in a file's text, unless it is a placeholder or one repeated digit.
fn serial(text: &str) -> Option<String> {
    let text = text.trim_matches(|c: char| c.is_whitespace() || c.is_control()).to_lowercase();
    let mut digits = text.chars().filter(char::is_ascii_alphanumeric);
    let first = digits.next()?;
    let is_real = digits.any(|digit| digit != first) && !PLACEHOLDERS.iter().any(|part| text.contains(part));
    is_real.then_some(text)
}

/// The file [`MACHINE`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    board: Board,
    /// Whether another instance with this site's key was kept in place of this one.
    is_dismissed: bool,
}

/// Why a site must stay offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// Its data directory was written on another board.
    OtherBoard,
    /// Another machine runs with its key.
    Dismissed,
}

impl Hold {
    pub const fn problem(self) -> &'static str {
        match self {
            Self::OtherBoard => {
                "this site stays offline and starts no container: its disk comes from a machine with another serial number"
            }
            Self::Dismissed => {
                "this site stays offline and has stopped its containers: another machine runs with the same key"
            }
        }
    }

    pub const fn remedy(self) -> &'static str {
        "if the other machine will never run this site again: `godwit disk-moved`. If this one is a copy: stop godwit, run \
         `godwit teardown`, move /etc/godwit and /var/lib/godwit away, and `godwit join` with a new invitation"
    }
}

/// A file that cannot be read binds nothing. Peers still notice a second instance.
fn read(data: &Path) -> Record {
    json::read(&data.join(MACHINE)).ok().flatten().unwrap_or_default()
}

/// Why the site of this data directory must stay offline on this board, if it must.
pub fn hold(data: &Path, board: &Board) -> Option<Hold> {
    let record = read(data);
    if record.board.differs_from(board) {
        Some(Hold::OtherBoard)
    } else {
        record.is_dismissed.then_some(Hold::Dismissed)
    }
}

/// Records the board, unless one is recorded or it has no serial number.
pub fn record(data: &Path, board: &Board) -> io::Result<()> {
    let record = read(data);
    if !record.board.0.is_empty() || board.0.is_empty() {
        return Ok(());
    }
    json::write(&data.join(MACHINE), &Record { board: board.clone(), ..record })
}

/// Keeps the site offline from its next start on.
pub fn dismiss(data: &Path) -> io::Result<()> {
    json::write(&data.join(MACHINE), &Record { is_dismissed: true, ..read(data) })
}

/// Makes this board the site's own, which ends any hold.
pub fn adopt(data: &Path, board: &Board) -> io::Result<()> {
    json::write(&data.join(MACHINE), &Record { board: board.clone(), is_dismissed: false })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A board whose sources have these texts.
    fn board(texts: [&str; 4]) -> Board {
        let sys = tempfile::tempdir().unwrap();
        for (source, text) in SOURCES.into_iter().zip(texts) {
            let path = sys.path().join(source);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        Board::read(sys.path())
    }

    #[test]
    fn placeholders_are_no_serial_numbers() {
        let zeros = "00000000-0000-0000-0000-000000000000\n";
        assert_eq!(board(["Default string\n", "To Be Filled By O.E.M.\n", zeros, "\0"]), Board::default());
        assert_eq!(board(["Not Specified\n", "System Serial Number\n", " \n", "0123456789"]), Board::default());
        assert_eq!(serial("10000000A3F1C2D4\0").as_deref(), Some("10000000a3f1c2d4"));
    }

    #[test]
    fn a_disk_stays_offline_on_another_board_until_that_is_adopted() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        let (own, sibling) = (board(["B1", "", "u1", ""]), board(["B1", "", "u2", ""]));
        assert_eq!(hold(data, &own), None, "a new site, or one of an older release");
        record(data, &own).unwrap();
        for same in [own.clone(), board(["b1", "P1", "", ""]), Board::default()] {
            assert_eq!(hold(data, &same), None);
        }
        for other in [sibling.clone(), board(["", "", "", "pi4"])] {
            record(data, &other).unwrap();
            assert_eq!(hold(data, &other), Some(Hold::OtherBoard));
        }
        adopt(data, &sibling).unwrap();
        assert_eq!((hold(data, &sibling), hold(data, &own)), (None, Some(Hold::OtherBoard)));
    }

    #[test]
    fn a_dismissed_site_stays_offline_also_without_a_serial_number() {
        let (data, none) = (tempfile::tempdir().unwrap(), Board::default());
        dismiss(data.path()).unwrap();
        assert_eq!(hold(data.path(), &none), Some(Hold::Dismissed));
        adopt(data.path(), &none).unwrap();
        assert_eq!(hold(data.path(), &none), None);
    }
}
