//! Hashes and verifies passwords with argon2id.

use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::{Algorithm, Argon2, Params, Version};
use tokio::sync::Semaphore;

use crate::error::{ApiProblem, Kind};

const LENGTH: std::ops::RangeInclusive<usize> = 10..=1024;

/// OWASP's setting for one pass. Above 32 MiB glibc returns the memory to the kernel after each hash.
const MEMORY_KIB: u32 = 47_104;

/// Hashes at a time, which bounds their memory and leaves the other cores to consensus.
static HASHING: Semaphore = Semaphore::const_new(1);

async fn with_argon2<T: Send + 'static>(work: impl FnOnce(Argon2<'_>) -> T + Send + 'static) -> Result<T, ApiProblem> {
    let params = Params::new(MEMORY_KIB, 1, 1, None).map_err(|error| ApiProblem::failed(&error))?;
    let turn = HASHING.acquire().await;
    let worked = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work(Argon2::new(Algorithm::Argon2id, Version::V0x13, params))
    });
    worked.await.map_err(|error| ApiProblem::failed(&error))
}

/// Checks a new password, and returns its hash as a PHC string.
pub async fn hash(password: String) -> Result<String, ApiProblem> {
    if !LENGTH.contains(&password.chars().count()) {
        let error = format!("a password has {} to {} characters", LENGTH.start(), LENGTH.end());
        return Err(ApiProblem::new(Kind::Invalid, error).remedy("choose another, for example a few random words"));
    }
    let hashed = with_argon2(move |argon2| argon2.hash_password(password.as_bytes()).map(|hash| hash.to_string()));
    hashed.await?.map_err(|error| ApiProblem::failed(&error))
}

/// Takes as long without a hash, so that the time does not tell which users exist.
pub async fn verify(password: String, hash: Option<String>) -> Result<bool, ApiProblem> {
    with_argon2(move |argon2| match hash.and_then(|hash| PasswordHash::new(&hash).ok()) {
        Some(hash) => argon2.verify_password(password.as_bytes(), &hash).is_ok(),
        None => {
            drop(argon2.hash_password(password.as_bytes()));
            false
        }
    })
    .await
}
