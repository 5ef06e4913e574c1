//! Prints a trace of any format as plain lines: `cargo run -p godwit-signals --example trace -- 'FILE[#SELECT]'`.

use std::process::ExitCode;

use godwit_signals::trace;

fn main() -> ExitCode {
    let file = std::env::args_os().nth(1).unwrap_or_default();
    let (path, select) = trace::split_selection(file.as_ref());
    match trace::load_tolerant(&path, select.as_deref()) {
        Ok(recording) => {
            recording.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
            recording.entries.iter().for_each(|entry| println!("{entry}"));
        }
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
