//! Resolves a name or an id prefix to one container, site, offer or record.

use std::fmt::Display;

use super::error::{ApiProblem, Kind};

/// How many candidates are listed when a name fits several.
const LISTED: usize = 5;

/// Digits of an id that people are shown.
pub const SHORT_ID_LEN: usize = 12;

/// A thing that can be named.
pub struct Candidate<I> {
    /// Its id.
    pub id: I,
    /// Its name; not unique, may be empty.
    pub name: String,
}

/// Whether `text` is the beginning of an id. An empty text, as from an unset shell variable, names nothing.
pub fn is_id_prefix(text: &str, id: &impl Display) -> bool {
    !text.is_empty() && id.to_string().starts_with(text)
}

/// The one candidate that `text` names: an exact name goes before the beginning of an id.
///
/// # Errors
/// [`Kind::NotFound`] if there is none, [`Kind::Conflict`] if there are several.
pub fn one<I: Display + Copy>(what: &str, text: &str, candidates: &[Candidate<I>]) -> Result<I, ApiProblem> {
    let named: Vec<_> = candidates.iter().filter(|c| !text.is_empty() && c.name == text).collect();
    let fitting =
        if named.is_empty() { candidates.iter().filter(|c| is_id_prefix(text, &c.id)).collect() } else { named };
    match fitting.as_slice() {
        [only] => Ok(only.id),
        [] => Err(ApiProblem::new(Kind::NotFound, format!("no {what} has the name or id prefix `{text}`"))
            .remedy(format!("list them with {}", listing(what)))),
        several => {
            let ids: Vec<_> = several.iter().take(LISTED).map(|c| short(&c.id)).collect();
            let more = if several.len() > LISTED { ", …" } else { "" };
            Err(ApiProblem::new(
                Kind::Conflict,
                format!("`{text}` matches {} {what}s: {}{more}", several.len(), ids.join(", ")),
            )
            .remedy("give a longer id prefix"))
        }
    }
}

fn listing(what: &str) -> &'static str {
    match what {
        "site" | "operator" => "`godwit sites`",
        "offer" => "`godwit offers`",
        "client" => "`godwit client list`",
        "proposal" => "`godwit member pending`",
        "invitation" => "`godwit invite --list`",
        "profile" => "`godwit profile list`",
        "record" => "`godwit log`",
        _ => "`godwit ps`",
    }
}

fn short(id: &impl Display) -> String {
    id.to_string().chars().take(SHORT_ID_LEN).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates() -> Vec<Candidate<&'static str>> {
        [("aa11", "web"), ("aa22", "db"), ("bb33", "db"), ("cc44", "aa11")]
            .map(|(id, name)| Candidate { id, name: name.to_owned() })
            .into()
    }

    #[test]
    fn a_name_or_a_unique_beginning_of_an_id_finds_the_thing() {
        let all = candidates();
        assert_eq!(one("container", "web", &all), Ok("aa11"));
        assert_eq!(one("container", "b", &all), Ok("bb33"));
        assert_eq!(one("container", "aa11", &all), Ok("cc44"), "a name goes before an id");
    }

    #[test]
    fn what_fits_none_or_several_is_refused_by_name() {
        let all = candidates();
        for (text, kind) in
            [("zz", Kind::NotFound), ("", Kind::NotFound), ("db", Kind::Conflict), ("aa", Kind::Conflict)]
        {
            let problem = one("container", text, &all).unwrap_err();
            assert_eq!(problem.kind, kind, "{text}: {problem}");
        }
        assert!(one("container", "db", &all).unwrap_err().error.contains("aa22, bb33"));
    }
}
