//! Chooses the limits of a container that names none, by the site's setting `default_limits`.

use std::ffi::OsStr;
use std::sync::Once;

use clap::builder::TypedValueParser;
use clap::parser::ValueSource;
use clap::{Arg, Command};
use godwit_protocol::version::RECOVERY_RULES;
use godwit_protocol::{Bytes, MilliCpu};

use super::client::ApiClient;
use super::commands::profile;
use super::compose::Service;
use super::error::CliError;
use super::input;
use crate::api::view::{Deploy, ReservationView, StatusView};

/// The fixed limits of a Compose service.
pub const SERVICE_LIMITS: (MilliCpu, Bytes) = (MilliCpu(500), Bytes(512 << 20));

/// The value of a limit's flag.
#[derive(Clone, Copy, Debug)]
pub enum Limit<T> {
    Given(T),
    /// The flag's default.
    Fixed(T),
}

/// Parses a [`Limit`] with this function.
#[derive(Clone)]
pub struct LimitParser<T>(pub fn(&str) -> Result<T, String>);

impl<T: Clone + Send + Sync + 'static> TypedValueParser for LimitParser<T> {
    type Value = Limit<T>;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, text: &OsStr) -> Result<Limit<T>, clap::Error> {
        self.0.parse_ref(command, arg, text).map(Limit::Given)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        text: &OsStr,
        source: ValueSource,
    ) -> Result<Limit<T>, clap::Error> {
        let value = self.0.parse_ref(command, arg, text)?;
        Ok(if source == ValueSource::DefaultValue { Limit::Fixed(value) } else { Limit::Given(value) })
    }
}

/// A number of cores, or 0.
pub fn cpus(text: &str) -> Result<MilliCpu, String> {
    if is_zero(text) { Ok(MilliCpu(0)) } else { input::cpus(text) }
}

/// A size, or 0.
pub fn memory(text: &str) -> Result<Bytes, String> {
    if is_zero(text.trim_end_matches(|unit| "bkmgBKMG".contains(unit))) { Ok(Bytes(0)) } else { input::bytes(text) }
}

fn is_zero(text: &str) -> bool {
    text.parse() == Ok(0.0_f64)
}

/// A limit for a table.
pub fn shown<T: Default + PartialEq>(limit: T, format: fn(T) -> String) -> String {
    if limit == T::default() { "-".to_owned() } else { format(limit) }
}

/// The defaults of the site that the command talks to.
pub struct SiteDefaults {
    has_fixed_limits: bool,
    pub has_rules_3: bool,
    limits_note: Once,
    reservations_note: Once,
}

impl SiteDefaults {
    pub async fn of(api: &ApiClient) -> Result<Self, CliError> {
        let status: StatusView = api.get(&["v1", "status"], &[]).await?;
        Ok(Self {
            has_fixed_limits: !status.default_limits.none,
            has_rules_3: status.rules >= RECOVERY_RULES,
            limits_note: Once::new(),
            reservations_note: Once::new(),
        })
    }

    /// The limit to deploy with. A fixed one is raised to the reservation.
    pub fn resolve<T: Default + Ord>(&self, limit: Limit<T>, reserved: Option<T>) -> T {
        match limit {
            Limit::Given(value) => value,
            Limit::Fixed(value) if self.has_fixed_limits => value.max(reserved.unwrap_or_default()),
            Limit::Fixed(_) => T::default(),
        }
    }

    /// Sets the limits of a service's deployment: these, or else the site's default.
    pub fn complete(&self, (cpu, memory): (Option<MilliCpu>, Option<Bytes>), wanted: &mut Deploy) {
        if !self.has_rules_3 && !wanted.reservation.is_empty() {
            self.reservations_note.call_once(|| eprintln!("note: reservations have no effect until `godwit upgrade`"));
        }
        if self.has_fixed_limits && (cpu.is_none() || memory.is_none()) {
            self.limits_note.call_once(|| {
                eprintln!(
                    "note: a service without `cpus` gets 0.5 cores, and one without `mem_limit` 512 MiB; the setting \
                     `default_limits = \"none\"` lifts that under rules {RECOVERY_RULES}"
                );
            });
        }
        let ReservationView { cpu_m, memory_bytes } = wanted.reservation;
        wanted.cpu_m = self.resolve(cpu.map_or(Limit::Fixed(SERVICE_LIMITS.0), Limit::Given), cpu_m);
        wanted.memory_bytes = self.resolve(memory.map_or(Limit::Fixed(SERVICE_LIMITS.1), Limit::Given), memory_bytes);
    }
}

/// The limits that a service's file gives, or else its profile.
pub async fn of_service(
    api: &ApiClient,
    service: &Service,
    wanted: &Deploy,
) -> Result<(Option<MilliCpu>, Option<Bytes>), CliError> {
    let Some(name) = &wanted.profile else { return Ok((service.cpus, service.memory)) };
    let tenant = wanted.tenant.as_ref().map(ToString::to_string);
    let profile = profile::named(api, name.as_str(), tenant.as_deref()).await?;
    Ok((service.cpus.or(Some(profile.cpu_m)), service.memory.or(Some(profile.memory_bytes))))
}
