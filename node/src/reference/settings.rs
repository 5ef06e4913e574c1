//! The settings reference, from the table of settings.

use godwit_config::{DEFAULT_FILE, KEYS};

use super::Page;

/// The first setting of each section, and the section's title.
const SECTIONS: [(&str, &str); 9] = [
    ("data_dir", "Files"),
    ("listen", "Network"),
    ("access_listen", "Vehicles"),
    ("cpu_threshold", "Migration policy"),
    ("ready_timeout_ms", "Timeouts"),
    ("retain", "Ledger"),
    ("engine", "Container engine"),
    ("api_socket", "API"),
    ("log", "Logging"),
];

pub fn page() -> Page {
    let mut page = Page::new("Settings", "node/site/config/src/keys.rs");
    page.block("A site reads its settings at start. Each source in this table overrides the ones above it.");
    let file = format!("The TOML file `{DEFAULT_FILE}`, or the one that `--config` names");
    let sources = [
        [file.as_str(), "`gossip_ms = 2000`"],
        ["An environment variable", "`GODWIT_GOSSIP_MS=2000`"],
        ["A flag", "`godwit run --set gossip_ms=2000`"],
    ];
    page.table(["Source", "Example"], sources.map(|row| row.map(str::to_owned)));
    page.block(
        "Paths must be absolute. In a variable or flag, separate the items of a list with commas. An invalid value or an\n\
         unknown key is an error; an unknown `GODWIT_*` variable is a warning. `godwit config` validates the settings, and\n\
         `godwit config --example` prints a file with all of them.",
    );
    let title = |name: &str| SECTIONS.iter().find(|(first, _)| *first == name).map(|(_, title)| title);
    for section in KEYS.chunk_by(|_, next| title(next.name).is_none()) {
        page.block(&format!("## {}", title(section[0].name).expect("the first setting starts a section")));
        let rows =
            section.iter().map(|key| [format!("`{}`", key.name), format!("`{}`", key.default), key.help.to_owned()]);
        page.table(["Setting", "Default", "Description"], rows);
    }
    page
}
