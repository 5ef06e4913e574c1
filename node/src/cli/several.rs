//! Lets a command that takes several names go on after the site has refused one, and fail at its end.

use godwit_api::error::{ApiProblem, Kind};
use godwit_options::error::chain;
use godwit_project::terminal::error::{ApiError, CliError};

/// The errors so far, each with the name that it is about.
#[derive(Default)]
pub struct Failures(Vec<(String, ApiError)>);

impl Failures {
    /// The answer about one name, or none after a refusal. Any other error concerns all names, and so ends the command.
    pub fn check<T>(&mut self, name: &str, answer: Result<T, ApiError>) -> Result<Option<T>, CliError> {
        let error = match answer {
            Ok(answer) => return Ok(Some(answer)),
            Err(error) => error,
        };
        let is_refusal = matches!(error, ApiError::Refused(_));
        self.0.push((name.to_owned(), error));
        if is_refusal { Ok(None) } else { std::mem::take(self).finish().map(|()| None) }
    }

    /// Fails with the only error as it is, or with one that lists all.
    pub fn finish(mut self) -> Result<(), CliError> {
        if self.0.len() < 2 {
            return self.0.pop().map_or(Ok(()), |(_, error)| Err(error.into()));
        }
        let lines: String = self.0.iter().map(|(name, error)| format!("\n  {name}: {}", chain(error))).collect();
        let mut remedies = Vec::new();
        for remedy in self.0.iter().filter_map(|(_, error)| error.remedy()) {
            if !remedies.contains(&remedy) {
                remedies.push(remedy);
            }
        }
        let remedy = (!remedies.is_empty()).then(|| remedies.join("; "));
        let error = format!("{} have failed:{lines}", self.0.len());
        Err(ApiError::Refused(ApiProblem { kind: Kind::Failed, error, remedy }).into())
    }
}

impl From<Vec<(String, ApiError)>> for Failures {
    fn from(errors: Vec<(String, ApiError)>) -> Self {
        Self(errors)
    }
}
