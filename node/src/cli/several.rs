//! Lets a command that takes several names go on after the site has refused one, and fail at its end.

use godwit_api::error::{ApiProblem, Kind};
use godwit_options::error::chain;
use godwit_project::terminal::error::{ApiError, CliError};

/// The errors so far, each with the name that it is about.
#[derive(Default)]
pub struct Failures {
    errors: Vec<(String, ApiError)>,
    names_each: bool,
}

impl Failures {
    /// Has even a single error listed with its name, because the user has not typed that name.
    pub const fn name_each(&mut self) {
        self.names_each = true;
    }

    /// The answer about one name, or none after a refusal. Any other error concerns all names, and so ends the command.
    pub fn check<T>(&mut self, name: &str, answer: Result<T, ApiError>) -> Result<Option<T>, CliError> {
        let error = match answer {
            Ok(answer) => return Ok(Some(answer)),
            Err(error) => error,
        };
        let is_refusal = matches!(error, ApiError::Refused(_));
        self.errors.push((name.to_owned(), error));
        if is_refusal { Ok(None) } else { std::mem::take(self).finish().map(|()| None) }
    }

    /// Fails with the only error as it is, or with one that lists all.
    pub fn finish(self) -> Result<(), CliError> {
        let Self { mut errors, names_each } = self;
        if errors.is_empty() || errors.len() == 1 && !names_each {
            return errors.pop().map_or(Ok(()), |(_, error)| Err(error.into()));
        }
        let lines: String = errors.iter().map(|(name, error)| format!("\n  {name}: {}", chain(error))).collect();
        let mut remedies = Vec::new();
        for remedy in errors.iter().filter_map(|(_, error)| error.remedy()) {
            if !remedies.contains(&remedy) {
                remedies.push(remedy);
            }
        }
        let remedy = (!remedies.is_empty()).then(|| remedies.join("; "));
        let error = format!("{} {} failed:{lines}", errors.len(), if errors.len() == 1 { "has" } else { "have" });
        Err(ApiError::Refused(ApiProblem { kind: Kind::Failed, code: None, error, remedy }).into())
    }
}

impl From<Vec<(String, ApiError)>> for Failures {
    fn from(errors: Vec<(String, ApiError)>) -> Self {
        Self { errors, names_each: false }
    }
}
