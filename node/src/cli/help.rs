//! Lists the commands of `godwit --help` under headings, which clap can do only for options.

use clap::Command;

/// The heading of the options that every command takes.
pub const GLOBAL: &str = "Global options";

/// A heading, and the names of the commands under it, separated by spaces.
pub type CommandGroup = (&'static str, String);

/// Extends clap's builder, so that `#[command(grouped = ...)]` can be written.
pub trait Grouped {
    /// Replaces the flat list of subcommands in the help. A subcommand without a group is not listed.
    fn grouped(self, groups: &[CommandGroup]) -> Self;
}

impl Grouped for Command {
    fn grouped(self, groups: &[CommandGroup]) -> Self {
        let (header, literal) = (*self.get_styles().get_header(), *self.get_styles().get_literal());
        let width = groups.iter().flat_map(|(_, names)| names.split(' ')).map(str::len).max().unwrap_or(0);
        let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
        for (heading, names) in groups {
            template += &format!("\n{header}{heading}:{header:#}\n");
            for command in names.split(' ').filter_map(|name| self.find_subcommand(name)) {
                let (name, about) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
                let aliases: String = command.get_visible_aliases().map(|alias| format!(" [alias: {alias}]")).collect();
                template += &format!("  {literal}{name:width$}{literal:#}  {about}{aliases}\n");
            }
        }
        self.help_template(format!("{template}\n{header}{GLOBAL}:{header:#}\n{{options}}{{after-help}}"))
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::args::{Cli, groups};

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let (root, groups) = (Cli::command(), groups());
        let mut listed: Vec<_> = groups.iter().flat_map(|(_, names)| names.split(' ')).collect();
        for name in root.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name) {
            let index = listed.iter().position(|other| *other == name);
            listed.remove(index.unwrap_or_else(|| panic!("add `{name}` to groups in cli/args.rs")));
        }
        assert!(listed.is_empty(), "unknown, hidden or listed twice: {listed:?}");
    }

    #[test]
    fn the_help_begins_with_ten_commands_and_fits_100_columns() {
        let help = Cli::command().render_help().to_string();
        let first = help.split("\n\n").nth(2).unwrap();
        assert!(first.starts_with("First steps:\n  up ") && first.lines().count() == 11, "{help}");
        assert_eq!(help.lines().find(|line| line.chars().count() > 100), None);
    }

    #[test]
    fn global_options_have_their_own_heading_in_every_help() {
        fn check(command: &mut Command) {
            let help = command.render_help().to_string();
            let (own, global) = help.split_once("\nGlobal options:\n").unwrap_or_else(|| panic!("{help}"));
            for flag in ["--api ", "--token-file ", "--json ", "-c, --config "] {
                let lists = |text: &str| text.lines().any(|line| format!("{} ", line.trim()).starts_with(flag));
                assert!(lists(global) && !lists(own), "{flag}: {help}");
            }
            command.get_subcommands_mut().for_each(check);
        }
        let mut root = Cli::command();
        root.build();
        check(&mut root);
    }
}
