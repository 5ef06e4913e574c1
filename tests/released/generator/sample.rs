//! Stands in for `../sample.rs`: completes the values of `samples.py` with their bytes and signatures, and writes them.
#![allow(dead_code)]

use std::cell::RefCell;
use std::path::Path;

use anyhow::{Result, ensure};
use godwit_protocol::signed::signing_bytes;
use godwit_protocol::{MeshId, Signable, Signed, encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub const MESH: MeshId = MeshId([0xee; 32]);

#[derive(Deserialize)]
pub struct Sample {
    #[serde(rename = "type")]
    pub name: String,
    value: Value,
    #[serde(skip)]
    line: RefCell<Value>,
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub fn check_file(file: &Path, complete: fn(&Sample) -> Result<()>) -> Result<()> {
    let (mut text, mut failures) = (String::new(), Vec::new());
    for line in std::fs::read_to_string(file)?.lines() {
        let sample: Sample = serde_json::from_str(line)?;
        failures.extend(complete(&sample).err().map(|error| format!("{}: {error:#}", sample.name)));
        text += &format!("{}\n", sample.line.borrow());
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(std::fs::write(file, text)?)
}

impl Sample {
    pub fn json<T: Serialize + DeserializeOwned>(&self) -> Result<()> {
        self.line.replace(json!({ "type": self.name, "value": T::deserialize(&self.value)? }));
        Ok(())
    }

    pub fn binary<T: Serialize + DeserializeOwned>(&self) -> Result<()> {
        let value = T::deserialize(&self.value)?;
        self.line.replace(json!({ "type": self.name, "value": value, "bytes": hex(&encode(&value)?) }));
        Ok(())
    }

    pub fn signed<T: Signable + DeserializeOwned>(&self) -> Result<()>
    where
        T::Author: From<ed25519_dalek::VerifyingKey>,
    {
        let key = ed25519_dalek::SigningKey::from_bytes(&[1; 32]);
        let signed = Signed::sign(&MESH, &key, T::deserialize(&self.value)?)?.into_signed();
        let (bytes, covered) = (hex(&encode(&signed)?), hex(&signing_bytes(&MESH, &signed.body)?));
        self.line.replace(json!({ "type": self.name, "value": signed, "bytes": bytes, "signed": covered }));
        Ok(())
    }
}
