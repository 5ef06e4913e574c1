//! Parses the one-line forms of ports, volumes, devices and commands.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use serde_json::{Value, json};

use crate::compose::budget::{ExpansionBudget, VALUE_BYTES};
use crate::compose::keys::Findings;

/// `[[ADDRESS:]HOST:]CONTAINER[/PROTOCOL]`, with one result for each of the container's ports. Absent parts are empty.
pub fn ports(short: &str, budget: &ExpansionBudget) -> Result<Vec<Value>, String> {
    let (numbers, protocol) = short.split_once('/').unwrap_or((short, "tcp"));
    let protocol = protocol.to_lowercase();
    if !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
        return Err("expected the protocol tcp or udp".to_owned());
    }
    let mut parts = numbers.rsplitn(3, ':');
    let [targets, published, address] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let address = address.trim_matches(['[', ']']);
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        return Err(format!("`{address}` is no IP address"));
    }
    let (targets, hosts) = (range(targets)?, (!published.is_empty()).then(|| range(published)).transpose()?);
    budget.spend(targets.len() * 6 * VALUE_BYTES)?;
    let port = |target: u16, published: &str| json!({ "target": target.to_string(), "published": published, "host_ip": address, "protocol": protocol });
    match hosts {
        Some(hosts) if hosts.len() == targets.len() => {
            Ok(targets.zip(hosts).map(|(target, host)| port(target, &host.to_string())).collect())
        }
        Some(_) if targets.len() > 1 => Err("the two ranges differ in length".to_owned()),
        _ => Ok(targets.map(|target| port(target, published)).collect()),
    }
}

fn range(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("expected [[ADDRESS:]HOST:]CONTAINER, with ports or ranges of ports up to 65535"),
    }
}

/// `[SOURCE:]TARGET[:OPTIONS]`.
pub fn volume(short: &str, findings: &Findings) -> Result<Value, String> {
    let parts: Vec<&str> = short.split(':').collect();
    let (source, target, options) = match parts[..] {
        _ if parts.contains(&"") => return Err("a part is empty; is a variable not set?".to_owned()),
        [target] => return Ok(json!({ "type": "volume", "target": target })),
        [source, target] => (source, target, "rw"),
        [source, target, options] => (source, target, options),
        _ => return Err("expected [SOURCE:]TARGET[:OPTIONS]".to_owned()),
    };
    let mut volume = json!({ "type": "volume", "source": source, "target": target });
    if source.starts_with(['.', '/', '~']) {
        volume["type"] = "bind".into();
        volume["bind"]["create_host_path"] = "true".into();
    }
    for option in options.split(',') {
        match option {
            "ro" => volume["read_only"] = "true".into(),
            "nocopy" => volume["volume"]["nocopy"] = "true".into(),
            "z" | "Z" => volume["bind"]["selinux"] = option.into(),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                volume["bind"]["propagation"] = option.into();
            }
            "rw" | "cached" | "delegated" | "consistent" => {}
            _ => findings.note(format!("`{short}`: the unknown option `{option}` is ignored, as in Compose")),
        }
    }
    Ok(volume)
}

/// `SOURCE[:TARGET[:PERMISSIONS]]`.
pub fn device(short: &str) -> Option<Value> {
    let (source, target, permissions) = match short.split(':').collect::<Vec<_>>()[..] {
        [source] => (source, source, "rwm"),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] => (source, target, permissions),
        _ => return None,
    };
    Some(json!({ "source": source, "target": target, "permissions": permissions }))
}

/// Splits a command as Compose does. Unlike a shell it knows no comments, drops backslashes within double quotes, and stops
/// at the first operator, which is returned too.
///
/// Unlike Compose it keeps an operator inside a word, as in a URL or a password, and the backslash of `"\n"`.
pub fn words(line: &str) -> Result<(Vec<String>, Option<char>), &'static str> {
    const OPERATORS: [char; 5] = [';', '&', '|', '<', '>'];
    const OPEN: &str = "a quote is not closed, or a backslash ends the text";
    let (mut words, mut word, mut characters) = (Vec::new(), None::<String>, line.chars());
    // The character that ends the present quote or command substitution.
    let mut closing = None;
    while let Some(character) = characters.next() {
        let rest = characters.as_str();
        let is_descriptor = || character == '>' && word.as_ref().is_some_and(|word| word.parse::<u8>().is_ok());
        let is_inside =
            || word.is_some() && rest.strip_prefix(OPERATORS).unwrap_or(rest).starts_with(|c: char| !c.is_whitespace());
        match (closing, character) {
            (Some('"'), '\\') if rest.starts_with(char::is_alphanumeric) => word.get_or_insert_default().push('\\'),
            (_, '\\') if closing != Some('\'') => word.get_or_insert_default().push(characters.next().ok_or(OPEN)?),
            (Some('"'), '"') | (Some('\''), '\'') => closing = None,
            (None, '"' | '\'') => (closing, word) = (Some(character), Some(word.unwrap_or_default())),
            (None, ' ' | '\t' | '\r' | '\n') => words.extend(word.take()),
            (None, _) if OPERATORS.contains(&character) && (is_descriptor() || !is_inside()) => {
                words.extend(word.clone().filter(|_| !is_descriptor()));
                return Ok((words, Some(character)));
            }
            _ => {
                closing = match (closing, character) {
                    (None, '`') => Some('`'),
                    (None, '(') => Some(')'),
                    _ => closing.filter(|end| *end != character),
                };
                word.get_or_insert_default().push(character);
            }
        }
    }
    words.extend(word);
    if closing.is_some() { Err(OPEN) } else { Ok((words, None)) }
}
