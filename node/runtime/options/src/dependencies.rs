//! Keeps a service's `depends_on` in a label, so that commands and a boot can follow it without the Compose file.

use std::collections::BTreeMap;

use crate::RunOptions;

/// The label, with a value such as `shop-db:healthy,shop-cache`.
pub const DEPENDS_ON: &str = "godwit.compose.depends-on";

const HEALTHY: &str = ":healthy";

/// The names of containers, each with whether it must be healthy.
pub type Dependencies = BTreeMap<String, bool>;

pub fn write(options: &mut RunOptions, dependencies: &Dependencies) {
    let entries =
        dependencies.iter().map(|(name, is_healthy)| format!("{name}{}", if *is_healthy { HEALTHY } else { "" }));
    if !dependencies.is_empty() {
        options.labels.insert(DEPENDS_ON.to_owned(), Vec::from_iter(entries).join(","));
    }
}

pub fn read(options: &RunOptions) -> Dependencies {
    let entries = options.labels.get(DEPENDS_ON).into_iter().flat_map(|value| value.split(','));
    entries.map(|entry| (entry.trim_end_matches(HEALTHY).to_owned(), entry.ends_with(HEALTHY))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_are_read_as_they_were_written() {
        for written in [Dependencies::new(), Dependencies::from([("db".to_owned(), true), ("cache".to_owned(), false)])]
        {
            let mut options = RunOptions::default();
            write(&mut options, &written);
            assert_eq!(read(&options), written);
        }
    }
}
