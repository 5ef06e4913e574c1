//! Loads the site's settings into one validated `Config`.

pub use godwit_config::{
    Access, Api, BadConfig, Config, DEFAULT_FILE, Hooks, KEYS, Log, LogFormat, Net, Setting, Source, example,
    guess_address,
};
