//! Sets a deployment's command and environment.

use godwit_api::view::Deploy;

use super::text::texts;
use crate::terminal::error::CliError;

/// Sets the command and the environment. Of two values of a variable the last counts.
pub fn set_process(deploy: &mut Deploy, command: Vec<String>, env: Vec<String>) -> Result<(), CliError> {
    let is_plain = |text: &String| !text.contains(char::is_control) && text.len() <= 4096;
    let name = |variable: &String| variable.split('=').next().map(str::to_owned);
    let last =
        env.iter().enumerate().filter(|(index, one)| env[index + 1..].iter().all(|later| name(later) != name(one)));
    let (plain, multiline): (Vec<String>, Vec<String>) = last.map(|(_, variable)| variable.clone()).partition(is_plain);
    (deploy.env, deploy.multiline_env) = (texts(&plain, "the environment")?, multiline);
    if command.iter().all(is_plain) {
        deploy.command = texts(&command, "CMD")?;
    } else {
        deploy.multiline_command = command;
    }
    Ok(())
}
