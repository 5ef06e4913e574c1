//! The command reference, from clap's command tree.

use clap::{Arg, Command, CommandFactory};

use super::{Page, link};
use crate::cli::args::{Cli, groups};

pub fn page() -> Page {
    let mut root = Cli::command();
    root.build();
    let mut page = Page::new("Commands", "node/src/cli");
    page.block(
        "`godwit COMMAND --help` prints the same text. Results go to standard output, progress and errors to standard\n\
         error. The exit code is 0 on success, 1 on failure and 2 on wrong usage.",
    );
    for (heading, names) in groups() {
        page.block(&format!("**{heading}**"));
        index(&mut page, names.split(' ').filter_map(|name| root.find_subcommand(name)), "godwit");
    }
    page.block("## Global options");
    arguments(&mut page, root.get_arguments().filter(|arg| arg.is_global_set()));
    sections(&mut page, &root, "godwit");
    page
}

fn visible(parent: &Command) -> impl Iterator<Item = &Command> {
    parent.get_subcommands().filter(|command| !command.is_hide_set())
}

fn about(command: &Command) -> String {
    command.get_about().expect("every command has a description").to_string()
}

fn index<'a>(page: &mut Page, commands: impl Iterator<Item = &'a Command>, path: &str) {
    let row = |command: &Command| [link(&format!("`{path} {}`", command.get_name())), about(command)];
    page.table(["Command", "Purpose"], commands.map(row));
}

fn sections(page: &mut Page, parent: &Command, path: &str) {
    for command in visible(parent) {
        let path = format!("{path} {}", command.get_name());
        page.block(&format!("{} `{path}`", "#".repeat(path.split(' ').count())));
        let aliases: String = command.get_visible_aliases().map(|alias| format!(" Alias: `{alias}`.")).collect();
        page.block(&format!("{}.{aliases}", about(command)));
        if command.has_subcommands() {
            index(page, visible(command), &path);
            sections(page, command, &path);
        } else {
            page.code("text", &command.clone().render_usage().to_string());
            arguments(page, command.get_arguments().filter(|arg| !arg.is_global_set() && arg.get_id() != "help"));
        }
        after_help(page, &command.get_after_help().map(ToString::to_string).unwrap_or_default());
    }
}

fn arguments<'a>(page: &mut Page, args: impl Iterator<Item = &'a Arg>) {
    let row = |arg: &Arg| {
        let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
        let help = arg.get_help().expect("every argument has a description").to_string();
        // A default that clap does not know is written at the end of the help.
        let (help, default) = match help.split_once(" [default: ") {
            Some((help, default)) => (help, default.trim_end_matches(']').to_owned()),
            None => (help.as_str(), default(arg)),
        };
        let variable = arg.get_env().map(|name| format!(" Environment: `{}`.", name.display())).unwrap_or_default();
        [format!("`{short}{arg}`"), format!("{help}.{variable}{}", choices(arg)), default]
    };
    page.table(["Argument", "Description", "Default"], args.filter(|arg| !arg.is_hide_set()).map(row));
}

fn default(arg: &Arg) -> String {
    match arg.get_default_values() {
        [value, ..] if arg.get_action().takes_values() => format!("`{}`", value.display()),
        _ if arg.is_required_set() => "required".to_owned(),
        _ => String::new(),
    }
}

fn choices(arg: &Arg) -> String {
    let values = if arg.get_action().takes_values() { arg.get_possible_values() } else { Vec::new() };
    let line = |value: &clap::builder::PossibleValue| match value.get_help() {
        Some(help) => format!("<br>`{}`: {help}.", value.get_name()),
        None => format!("<br>`{}`", value.get_name()),
    };
    values.iter().map(line).collect()
}

/// Appends the examples and notes of a command. Indented lines become code blocks.
fn after_help(page: &mut Page, text: &str) {
    for paragraph in text.split("\n\n") {
        let (code, prose): (Vec<_>, Vec<_>) = paragraph.lines().partition(|line| line.starts_with("  "));
        let is_examples = prose == ["Examples:"];
        page.block(&prose.join("\n"));
        if !code.is_empty() {
            let lines: Vec<_> = code.iter().map(|line| &line[2..]).collect();
            page.code(if is_examples { "sh" } else { "text" }, &lines.join("\n"));
        }
    }
}
