//! Parsers for command-line values and input files. Each error shows a valid form.

use std::fs::File;
use std::io::{IsTerminal, Read};
use std::net::Ipv4Addr;

use console::Term;
use godwit_api::caller::UserRole;
use godwit_options::{RunTimeout, SleepAfter};
use godwit_protocol::record::membership::Role;
use godwit_protocol::{Bytes, Dbm, MilliCpu, Millis};

use super::error::CliError;

/// The largest input file. It fits the member lines of the most founders a genesis takes, each with 8 addresses.
const TEXT_MAX: u64 = 2 * 1024 * 1024;

/// A decimal number as so many thousandths: `1.5` is 1500. No floating point, so that `0.1` is 100.
fn thousandths(text: &str) -> Option<u64> {
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let whole = if text.starts_with('.') { "0" } else { whole };
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !digits(whole) || !digits(part) || part.len() > 3 {
        return None;
    }
    let part: u64 = format!("{part:0<3}").parse().ok()?;
    whole.parse::<u64>().ok()?.checked_mul(1000)?.checked_add(part)
}

/// A number and its unit.
fn split_unit(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    text.split_at(end)
}

pub fn cpus(text: &str) -> Result<MilliCpu, String> {
    let cores = thousandths(text).and_then(|thousandths| u32::try_from(thousandths).ok());
    cores.filter(|&m| m > 0).map(MilliCpu).ok_or_else(|| "expected a number of cores such as 0.5 or 2".to_owned())
}

pub fn bytes(text: &str) -> Result<Bytes, String> {
    let expected = || "expected a size such as 256m, 1.5g or 65536".to_owned();
    let (number, unit) = split_unit(text);
    let shift = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => return Err(expected()),
    };
    let bytes = thousandths(number).and_then(|n| n.checked_mul(1 << shift)).map(|n| n / 1000);
    bytes.filter(|&bytes| bytes > 0).map(Bytes).ok_or_else(expected)
}

pub fn span(text: &str) -> Result<Millis, String> {
    let expected = || "expected a time such as 100ms, 2s or 1m".to_owned();
    let (number, unit) = split_unit(text);
    let factor = match unit {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return Err(expected()),
    };
    thousandths(number).and_then(|n| n.checked_mul(factor)).map(|n| Millis(n / 1000)).ok_or_else(expected)
}

/// A time as Go writes it, such as `1m30s`.
pub fn duration(text: &str) -> Result<Millis, String> {
    let (mut rest, mut total) = (text, Millis(0));
    while !rest.is_empty() && rest != "0" {
        let unit = split_unit(rest).1;
        let (part, after) = rest.split_at(rest.len() - unit.trim_start_matches(|c: char| !c.is_ascii_digit()).len());
        (total, rest) = (total.plus(span(part)?), after);
    }
    if text.is_empty() { span(text) } else { Ok(total) }
}

/// The idle time before a sleep, such as `10m`, or `never`.
pub fn sleep_after(text: &str) -> Result<SleepAfter, String> {
    if ["never", "0"].contains(&text) { Ok(SleepAfter::NEVER) } else { duration(text).map(|span| SleepAfter(span.0)) }
}

/// The time limit of a job's run, such as `1h`, or `never`.
pub fn run_timeout(text: &str) -> Result<RunTimeout, String> {
    if text == "never" { Ok(RunTimeout(0)) } else { duration(text).map(|span| RunTimeout(span.0)) }
}

pub fn variable(text: &str) -> Result<String, String> {
    if let Some((key, _)) = text.split_once('=') {
        return if key.is_empty() { Err("expected KEY=VALUE".to_owned()) } else { Ok(text.to_owned()) };
    }
    match std::env::var(text) {
        Ok(value) => Ok(format!("{text}={value}")),
        Err(_) => Err("expected KEY=VALUE; the variable is not set in this environment".to_owned()),
    }
}

pub fn setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').filter(|(key, _)| !key.trim().is_empty()).ok_or("expected KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

/// A [`setting`] whose value names something, and so cannot be empty. `what` is that thing.
fn naming(text: &str, what: &str) -> Result<(String, String), String> {
    let pair = Some(setting(text)?).filter(|(_, value)| !value.is_empty());
    pair.ok_or_else(|| format!("it names no {what} after `=`; is a variable not set?"))
}

pub fn cell(text: &str) -> Result<(String, String), String> {
    naming(text, "site")
}

pub fn secret(text: &str) -> Result<(String, String), String> {
    naming(text, "file")
}

pub fn role(text: &str) -> Result<Role, String> {
    match text {
        "validator" => Ok(Role::Validator),
        "member" => Ok(Role::Member),
        "observer" => Ok(Role::Observer),
        _ => Err("expected validator, member or observer".to_owned()),
    }
}

pub fn user_role(text: &str) -> Result<UserRole, String> {
    let all = [UserRole::Viewer, UserRole::Deployer, UserRole::Admin];
    all.into_iter().find(|role| role.to_string() == text).ok_or_else(|| "expected viewer, deployer or admin".to_owned())
}

pub fn range(text: &str) -> Result<(Ipv4Addr, u8), String> {
    let parsed = text.split_once('/').and_then(|(address, prefix)| Some((address.parse().ok()?, prefix.parse().ok()?)));
    parsed.ok_or_else(|| "expected a range such as 10.77.0.0/16".to_owned())
}

pub fn signal(text: &str) -> Result<(String, Dbm), String> {
    let parsed = text.split_once('=').and_then(|(site, dbm)| Some((site, dbm.parse::<i16>().ok()?)));
    match parsed {
        Some((site, dbm)) if !site.is_empty() && (-200..=0).contains(&dbm) => Ok((site.to_owned(), Dbm(dbm))),
        _ => Err("expected SITE=DBM with -200 to 0 dBm, such as porto=-72".to_owned()),
    }
}

/// The bytes of a file, or of standard input for `-`. A larger one than [`TEXT_MAX`] is refused.
fn read_bounded(source: &std::path::Path) -> Result<Vec<u8>, CliError> {
    let mut bytes = Vec::new();
    let read = match source.to_str() {
        Some("-") => std::io::stdin().take(TEXT_MAX + 1).read_to_end(&mut bytes),
        _ => File::open(source).and_then(|file| file.take(TEXT_MAX + 1).read_to_end(&mut bytes)),
    };
    if read.map_err(CliError::file("read", source))? as u64 > TEXT_MAX {
        return Err(refused(source, "it is larger than 2 MiB", "name the right file, or shorten it"));
    }
    Ok(bytes)
}

fn refused(source: &std::path::Path, reason: &str, remedy: &str) -> CliError {
    CliError::Input { what: source.display().to_string(), reason: reason.into(), remedy: remedy.into() }
}

/// A bounded text file, or standard input for `-`, in UTF-8 or in the encoding that its byte order mark names.
pub fn read_text(source: impl AsRef<std::path::Path>) -> Result<String, CliError> {
    let source = source.as_ref();
    let bytes = read_bounded(source)?;
    if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\xd0\xcf\x11\xe0") {
        return Err(refused(
            source,
            "it is a workbook or an archive, and not text",
            "save it as text, a table as CSV in UTF-8",
        ));
    }
    let text = godwit_os::text::decode(&bytes).filter(|text| !text.contains('\0'));
    text.ok_or_else(|| refused(source, "it is not text in UTF-8 or UTF-16", "save it as UTF-8"))
}

/// As [`read_text`], with a line feed at the end of each line.
pub fn read_edited(source: &std::path::Path) -> Result<String, CliError> {
    Ok(unix_text(&read_text(source)?))
}

/// A text without a byte order mark, whose lines end with a line feed.
pub fn unix_text(text: &str) -> String {
    text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n")
}

/// The first line of a file, or of standard input for `-`. A byte order mark stays, because stored hashes and keys cover it.
pub fn read_secret_line(source: &str) -> Result<String, CliError> {
    let text = String::from_utf8(read_bounded(source.as_ref())?)
        .map_err(|_| refused(source.as_ref(), "it is not text in UTF-8", "save it as UTF-8"))?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

/// Asks for a typed "yes". Returns none without asking if standard input is not a terminal.
pub fn confirm(question: &str) -> Result<Option<bool>, CliError> {
    if !std::io::stdin().is_terminal() {
        return Ok(None);
    }
    eprint!("{question} Type yes: ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).map_err(CliError::file("read from", "the terminal"))?;
    Ok(Some(answer.trim() == "yes"))
}

fn terminal_failed(error: std::io::Error) -> CliError {
    CliError::Io { what: "read from the terminal".to_owned(), source: error }
}

/// Asks a question; none without a terminal.
pub fn ask(question: &str) -> Result<Option<String>, CliError> {
    if !std::io::stdin().is_terminal() {
        return Ok(None);
    }
    eprint!("{question} ");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(terminal_failed)?;
    Ok(Some(line.trim().to_owned()))
}

/// Reads a password from the terminal without echo, or else the first line of standard input.
pub fn read_password() -> Result<String, CliError> {
    if std::io::stdin().is_terminal() {
        eprint!("Password: ");
        return Term::stderr().read_secure_line().map_err(terminal_failed);
    }
    read_secret_line("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_read_as_people_write_them() {
        assert_eq!(cpus("0.5"), Ok(MilliCpu(500)));
        assert_eq!(cpus("2"), Ok(MilliCpu(2000)));
        assert_eq!(bytes("256m"), Ok(Bytes(256 << 20)));
        assert_eq!(bytes("1.5GiB"), Ok(Bytes(3 << 29)));
        assert_eq!(bytes("65536"), Ok(Bytes(65536)));
        assert_eq!(span("100ms"), Ok(Millis(100)));
        assert_eq!(span("1.5s"), Ok(Millis(1500)));
        assert_eq!(range("10.77.0.0/16"), Ok((Ipv4Addr::new(10, 77, 0, 0), 16)));
        assert_eq!(signal("porto=-72"), Ok(("porto".to_owned(), Dbm(-72))));
    }

    #[test]
    fn a_file_above_the_limit_is_refused_and_not_cut() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(TEXT_MAX).unwrap();
        assert!(read_bounded(file.path()).is_ok());
        file.as_file().set_len(TEXT_MAX + 1).unwrap();
        assert!(read_text(file.path()).unwrap_err().text(false).contains("larger than 2 MiB"));
    }

    #[test]
    fn text_loses_its_byte_order_mark_and_a_secret_keeps_it() {
        let (file, marked) = (tempfile::NamedTempFile::new().unwrap(), "\u{feff}\u{e9}\r\nb");
        let wide = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect::<Vec<_>>();
        for bytes in [wide(u16::to_le_bytes), wide(u16::to_be_bytes), marked.into()] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(read_text(&file).unwrap(), "\u{e9}\r\nb");
        }
        assert_eq!(read_secret_line(file.path().to_str().unwrap()).unwrap(), "\u{feff}\u{e9}");
        for bytes in [&b"\xe9"[..], b"a\0b\0", b"\xff\xfea"] {
            std::fs::write(&file, bytes).unwrap();
            assert!(read_text(&file).unwrap_err().text(false).contains("save it as UTF-8"));
        }
    }

    #[test]
    fn what_is_no_quantity_is_refused_with_an_example() {
        for text in ["", "0", "-1", "1.2345", "x", "1e3", "5000000"] {
            assert!(cpus(text).is_err(), "cpus {text}");
        }
        for text in ["", "0", "m", "12q", "-5m", "1.2.3m", "99999999999t"] {
            assert!(bytes(text).is_err(), "bytes {text}");
        }
        for text in ["", "100", "5y", "-1s"] {
            assert!(span(text).is_err(), "span {text}");
        }
        for text in ["porto", "=-7", "porto=5", "porto=-300", "porto=x"] {
            assert!(signal(text).is_err(), "signal {text}");
        }
        assert!(
            range("10.0.0.0").is_err() && role("boss").is_err() && setting("x").is_err() && variable("=x").is_err()
        );
    }
}
