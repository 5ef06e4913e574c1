//! Prints results to standard output as text or JSON, and remarks and progress to standard error.

pub mod layout;
pub mod table;

use std::io::{IsTerminal, Write};
use std::sync::LazyLock;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use layout::Layout;
use serde::Serialize;

use super::error::CliError;

/// The bars that are shown. Each gets a line.
static BARS: LazyLock<MultiProgress> = LazyLock::new(Default::default);

/// How a command shows its answer.
#[derive(Clone, Copy, Debug)]
pub struct Out {
    /// As JSON.
    pub json: bool,
}

impl Out {
    /// Whether the answer is text on a terminal, and so is not parsed by a script.
    pub fn is_terminal(self) -> bool {
        !self.json && std::io::stdout().is_terminal()
    }

    /// The layout for a command that has the flag `--wide`.
    pub fn layout(self, wide: bool) -> Layout {
        match (self.is_terminal(), wide) {
            (false, _) => Layout::Piped,
            (true, false) => Layout::Narrow,
            (true, true) => Layout::Wide,
        }
    }

    /// The answer: JSON as it is, or the text that `table` makes of it.
    pub fn show<T: Serialize>(self, answer: &T, table: impl FnOnce(&T) -> String) -> Result<(), CliError> {
        if self.json { self.json(answer) } else { self.text(&table(answer)) }
    }

    /// The result of a command that has nothing else to show.
    pub fn done(self, what: &str) -> Result<(), CliError> {
        self.show(&serde_json::json!({ "done": what }), |_| format!("{what}\n"))
    }

    /// A JSON document.
    pub fn json<T: Serialize>(self, answer: &T) -> Result<(), CliError> {
        let text = serde_json::to_string_pretty(answer).map_err(|error| print_failed(error.into()))?;
        self.text(&format!("{text}\n"))
    }

    /// One JSON value in one line.
    pub fn json_line<T: Serialize>(self, value: &T) -> Result<(), CliError> {
        let text = serde_json::to_string(value).map_err(|error| print_failed(error.into()))?;
        self.text(&format!("{text}\n"))
    }

    /// Text as it is.
    pub fn text(self, text: &str) -> Result<(), CliError> {
        let mut stdout = std::io::stdout().lock();
        stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()).map_err(print_failed)
    }

    /// A remark for a person, on standard error, so that it is not taken for the answer. It goes above the bars.
    pub fn remark(self, text: &str) {
        if !self.json {
            BARS.suspend(|| eprintln!("{text}"));
        }
    }

    /// Progress on standard error, if a person watches.
    pub fn progress(self, message: &str) -> ProgressBar {
        if self.json || !std::io::stderr().is_terminal() {
            return ProgressBar::hidden();
        }
        let bar = BARS.add(ProgressBar::new_spinner()).with_message(message.to_owned());
        bar.enable_steady_tick(std::time::Duration::from_millis(120));
        bar
    }
}

/// A bar of so many bytes instead of a spinner.
pub fn measure_bytes(bar: &ProgressBar, task: &str, done: u64, total: u64) {
    if total > 0 && bar.length() != Some(total) {
        let template = "{spinner} {msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}";
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.set_length(total);
    }
    bar.set_message(task.to_owned());
    bar.set_position(done);
}

fn print_failed(source: std::io::Error) -> CliError {
    CliError::Io { what: "print".to_owned(), source }
}
