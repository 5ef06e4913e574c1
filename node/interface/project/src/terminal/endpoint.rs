//! The address of a site's API, as `--api` gives it.

use std::path::PathBuf;
use std::str::FromStr;

use reqwest::Url;

/// Where an API is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// A UNIX socket.
    Socket(PathBuf),
    /// HTTPS, or HTTP on loopback.
    Http(Url),
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.starts_with("http://") || text.starts_with("https://") {
            return text.parse().map(Self::Http).map_err(|error| format!("not a URL: {error}"));
        }
        if text.contains("://") && !text.starts_with("unix://") {
            return Err("expected the path of a socket, https://HOST:PORT or http://127.0.0.1:PORT".to_owned());
        }
        Ok(Self::Socket(text.trim_start_matches("unix://").into()))
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Socket(path) => write!(f, "{}", path.display()),
            Self::Http(url) => write!(f, "{url}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_path_or_a_url() {
        assert_eq!("/run/a.sock".parse(), Ok(Endpoint::Socket("/run/a.sock".into())));
        assert_eq!("unix:///run/a.sock".parse(), Ok(Endpoint::Socket("/run/a.sock".into())));
        assert!(matches!("http://127.0.0.1:4180".parse(), Ok(Endpoint::Http(_))));
        assert!(matches!("https://example.org".parse(), Ok(Endpoint::Http(_))));
        assert!("ftp://example.org".parse::<Endpoint>().is_err());
        assert!("http://".parse::<Endpoint>().is_err());
    }
}
