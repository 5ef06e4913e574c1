//! Checks a store's definition. Of restic's backends only three pass: others would run programs of the caller's choice.

use std::path::Path;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::BackupStore;
use godwit_options::is_name;

#[derive(Debug, PartialEq, Eq)]
pub enum Location<'a> {
    Directory(&'a Path),
    Sftp { user: &'a str, host: &'a str, port: u16 },
    S3,
}

impl<'a> Location<'a> {
    /// The location of a store whose whole definition is valid.
    pub fn of(store: &'a BackupStore) -> Result<Self, ApiProblem> {
        let refuse = |error: &str, remedy: &str| Err(ApiProblem::new(Kind::Invalid, error).remedy(remedy));
        let Some(location) = Self::parse(&store.location) else {
            let forms = "write /DIRECTORY, sftp:USER@HOST:PATH, sftp://USER@HOST:PORT//PATH or s3:https://HOST/BUCKET";
            return refuse("the store's location is not valid", forms);
        };
        let has = |name: &&str| store.credentials.get(*name).is_some_and(|value| !value.trim().is_empty());
        let is_known = |name: &String| BackupStore::CREDENTIALS.contains(&name.as_str());
        let has_ssh = store.ssh_key.is_some() || store.known_hosts.is_some();
        let has_s3 = store.certificate.is_some() || !store.credentials.is_empty();
        if !is_name(&store.name) {
            refuse("the store's name is not valid", "use at most 63 letters, digits, `_`, `.` and `-`")
        } else if store.password.is_empty() || store.password.contains('\0') {
            refuse("the password is empty, or is no text", "write one into the file: `openssl rand -hex 24`")
        } else if !store.credentials.keys().all(is_known) {
            refuse(
                "the credentials have an unknown variable",
                &format!("give only {}", BackupStore::CREDENTIALS.join(", ")),
            )
        } else if location == Self::S3 && !BackupStore::CREDENTIALS[..2].iter().all(has) {
            // Without them restic would ask a cloud's metadata service for the machine's own.
            refuse(
                "an S3 store needs credentials",
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in `--credentials-file`",
            )
        } else if has_s3 && location != Self::S3 || has_ssh && !matches!(location, Self::Sftp { .. }) {
            refuse("an option is for another kind of store", "see `godwit backup store add --help`")
        } else {
            Ok(location)
        }
    }

    fn parse(text: &'a str) -> Option<Self> {
        if text.contains(char::is_control) {
            return None;
        }
        if text.starts_with('/') {
            return Some(Self::Directory(Path::new(text)));
        }
        if let Some(url) = text.strip_prefix("s3:") {
            let bare = ["https://", "http://", "//", ""].iter().find_map(|scheme| url.strip_prefix(scheme))?;
            let (host, bucket) = bare.split_once('/')?;
            return (!host.is_empty() && !url.contains('@') && !bucket.is_empty()).then_some(Self::S3);
        }
        let rest = text.strip_prefix("sftp:")?;
        let (server, path) = rest.strip_prefix("//").map_or_else(|| rest.split_once(':'), |url| url.split_once('/'))?;
        let (user, host) = server.rsplit_once('@').unwrap_or(("root", server));
        let (host, port) = host.rsplit_once(':').filter(|_| !host.ends_with(']')).unwrap_or((host, "22"));
        let (host, port) = (host.trim_matches(['[', ']']), port.parse().ok()?);
        let is_word = |word: &str, more: &str| {
            !word.is_empty()
                && !word.starts_with('-')
                && word.chars().all(|c| c.is_ascii_alphanumeric() || more.contains(c))
        };
        (is_word(user, "_.-@") && is_word(host, "_.-:") && !path.is_empty()).then_some(Self::Sftp { user, host, port })
    }
}

/// The repository's directory in a valid SFTP location, as restic reads it.
pub fn sftp_path(location: &str) -> String {
    let path = match location.strip_prefix("sftp://") {
        Some(url) => {
            let mut parts = url.split_once('/').unwrap_or_default().1.split('%');
            let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
            for (code, rest) in parts.filter_map(|part| part.split_at_checked(2)) {
                bytes.extend(u8::from_str_radix(code, 16).into_iter().chain(rest.bytes()));
            }
            String::from_utf8_lossy(&bytes).into_owned()
        }
        None => location.splitn(3, ':').last().unwrap_or_default().to_owned(),
    };
    // A line break would begin another command of `sftp`.
    path.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_path_of_an_sftp_url_is_decoded() {
        let paths = ["sftp:ada@nas:a%20b:c", "sftp://ada@[::1]:2222//a%20b%0ac"].map(sftp_path);
        assert_eq!(paths, ["a%20b:c", "/a b c"]);
    }

    #[test]
    fn only_directories_sftp_and_s3_are_locations() {
        let sftp = |user, host, port| Some(Location::Sftp { user, host, port });
        assert_eq!(Location::parse("sftp:nas:/srv"), sftp("root", "nas", 22));
        assert_eq!(Location::parse("sftp://ada@[::1]:2222//srv"), sftp("ada", "::1", 2222));
        for text in
            ["", "backups", "rclone:x:y", "sftp:nas", "sftp:a b:/x", "sftp://a:b@nas/x", "s3:https://a:b@h/x", "s3:h"]
        {
            assert_eq!(Location::parse(text), None, "{text}");
        }
    }

    #[test]
    fn an_s3_store_needs_both_credentials() {
        let [name, location, password] = ["vault", "s3:https://s3.example/x", "secret"].map(str::to_owned);
        let mut store = BackupStore { name, location, password, ..BackupStore::default() };
        for name in &BackupStore::CREDENTIALS[..2] {
            assert!(Location::of(&store).is_err());
            store.credentials.insert((*name).to_owned(), "x".to_owned());
        }
        assert_eq!(Location::of(&store), Ok(Location::S3));
    }
}
