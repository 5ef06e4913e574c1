//! Runs shell scripts at a mesh's first site, and looks for a text in their output. Any white space counts as one blank.

use anyhow::{Context, Result, ensure};

use crate::mesh::Mesh;
use crate::wait::LONG;

impl Mesh {
    /// Runs a script after a prelude that defines its functions.
    ///
    /// # Errors
    /// When it fails, or does not print the text.
    pub fn script_says(&self, prelude: &str, script: &str, expected: &str) -> Result<()> {
        self.output_has(prelude, script, expected).map_err(|why| self.explained(why)).with_context(|| script.to_owned())
    }

    /// Polls a script that changes nothing.
    ///
    /// # Errors
    /// When it never prints the text.
    pub fn script_shows(&self, prelude: &str, script: &str, expected: &str) -> Result<()> {
        self.until(script, LONG, |_| self.output_has(prelude, script, expected))
    }

    fn output_has(&self, prelude: &str, script: &str, expected: &str) -> Result<()> {
        let said = self.node(1).site().shell(&format!("{prelude}{script}"))?;
        ensure!(said.split_whitespace().collect::<Vec<_>>().join(" ").contains(expected), "it printed {said}");
        Ok(())
    }
}
