//! Checks of golden samples.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use godwit_protocol::signed::signing_bytes;
use godwit_protocol::{MeshId, Signable, Signed, decode, encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The mesh for which the golden samples are signed.
pub const MESH: MeshId = MeshId([0xee; 32]);

/// A line of a file of golden samples.
#[derive(Deserialize)]
pub struct Sample {
    #[serde(rename = "type")]
    pub name: String,
    pub value: Value,
    /// The canonical bytes in hexadecimal; empty for a type that exists only as JSON.
    #[serde(default)]
    bytes: String,
    /// The bytes that the signature covers, if the type is signed.
    #[serde(default)]
    signed: String,
}

pub fn read(file: &Path) -> Result<Vec<Sample>> {
    let text = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    text.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
}

/// Checks every sample of a file, and fails with all that differ.
pub fn check_file(file: &Path, check: fn(&Sample) -> Result<()>) -> Result<()> {
    let samples = read(file)?;
    ensure!(!samples.is_empty(), "{} is empty", file.display());
    let failure = |(line, sample): (usize, &Sample)| {
        check(sample).err().map(|error| format!("{}:{line}: {}: {error:#}", file.display(), sample.name))
    };
    let failures: Vec<String> = (1..).zip(&samples).filter_map(failure).collect();
    ensure!(failures.is_empty(), "released formats have changed:\n{}", failures.join("\n"));
    Ok(())
}

impl Sample {
    pub fn json<T: Serialize + DeserializeOwned>(&self) -> Result<()> {
        let value = T::deserialize(&self.value).context("read the released JSON")?;
        ensure_same("the JSON", &self.value, &json!(value))
    }

    /// Comparing with the JSON catches swapped fields and variants, which would still encode to the same bytes.
    fn decoded<T: Serialize + DeserializeOwned>(&self) -> Result<T> {
        let bytes = unhex(&self.bytes)?;
        let value: T = decode(&bytes).context("decode the released bytes")?;
        ensure!(encode(&value)? == bytes, "the value encodes to other bytes now");
        ensure_same("the decoded value", &self.value, &json!(value))?;
        self.json::<T>()?;
        Ok(value)
    }

    /// A struct whose field `variant` holds a variant's index, as the sample of that variant with the same bytes.
    pub fn as_variant(&self, variant: &str) -> Self {
        let mut fields = self.value.as_object().cloned().unwrap_or_default();
        fields.remove("variant");
        Self {
            name: self.name.clone(),
            value: json!({ variant: fields }),
            bytes: self.bytes.clone(),
            signed: String::new(),
        }
    }

    pub fn binary<T: Serialize + DeserializeOwned>(&self) -> Result<()> {
        self.decoded::<T>().map(drop)
    }

    pub fn signed<T: Signable + DeserializeOwned>(&self) -> Result<()> {
        let signed: Signed<T> = self.decoded()?;
        ensure!(signing_bytes(&MESH, &signed.body)? == unhex(&self.signed)?, "the signature covers other bytes now");
        signed.verify(&MESH).map(drop).context("verify the released signature")
    }
}

pub fn unhex(text: &str) -> Result<Vec<u8>> {
    (0..text.len()).step_by(2).map(|at| Ok(u8::from_str_radix(&text[at..at + 2], 16)?)).collect()
}

/// Fails unless `today` has every released value in its place. New fields of objects pass.
pub fn ensure_same(at: &str, released: &Value, today: &Value) -> Result<()> {
    match (released, today) {
        (Value::Object(released), Value::Object(today)) => released.iter().try_for_each(|(key, value)| {
            let at = format!("{at}.{key}");
            ensure_same(&at, value, today.get(key).with_context(|| format!("{at} is missing"))?)
        }),
        (Value::Array(released), Value::Array(today)) if released.len() == today.len() => (0..today.len())
            .try_for_each(|index| ensure_same(&format!("{at}[{index}]"), &released[index], &today[index])),
        _ => {
            ensure!(released == today, "{at} was {released} in the release and is {today} now");
            Ok(())
        }
    }
}
