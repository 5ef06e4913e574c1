//! Turns texts into the bounded ones of the wire, with an error that names the flag or key.

use godwit_protocol::bounded::{List, Text, TooLong};

use crate::terminal::error::CliError;

pub fn texts<const LENGTH: usize, const MAX: usize>(
    items: &[String],
    what: &str,
) -> Result<List<Text<LENGTH>, MAX>, CliError> {
    let items = items.iter().map(|item| plain(item, what)).collect::<Result<Vec<_>, _>>()?;
    List::new(items).map_err(|long| too_long(what, long))
}

/// A text of the wire, which has no control characters.
pub fn plain<const MAX: usize>(text: &str, what: &str) -> Result<Text<MAX>, CliError> {
    if text.chars().any(char::is_control) {
        let reason = "it contains a control character, such as a line break".to_owned();
        return Err(CliError::Input {
            what: what.to_owned(),
            reason,
            remedy: "put the value into the image or a file".to_owned(),
        });
    }
    Text::new(text).map_err(|long| too_long(what, long))
}

pub fn too_long(what: &str, long: TooLong) -> CliError {
    CliError::Input { what: what.to_owned(), reason: long.to_string(), remedy: "shorten it".to_owned() }
}
