//! Measures a cellular modem with ModemManager's `mmcli`.
//!
//! A cell is named by its cell identity in lower-case hexadecimal without leading zeros. Modems know most neighbours only
//! by their physical cell id, which gives a name such as `pci-1f`.

use godwit_protocol::Dbm;
use serde_json::Value;

use crate::program::{Program, deliver};
use crate::{Error, Sample, Samples, value};

/// The measures of `--signal-get`, best first. With both LTE and 5G, the cell identity is that of the LTE anchor.
const MEASURES: [(&str, &str); 6] =
    [("lte", "rsrp"), ("5g", "rsrp"), ("umts", "rscp"), ("lte", "rssi"), ("umts", "rssi"), ("gsm", "rssi")];

struct Modem {
    mmcli: Program,
    id: String,
}

pub async fn run(mmcli: Program, id: String, samples: Samples) {
    let modem = Modem { mmcli, id };
    while deliver(&samples, modem.measure().await).await {}
}

impl Modem {
    /// `--get-cell-info` includes neighbours, but needs ModemManager 1.20 and a modem that supports it.
    async fn measure(&self) -> Result<Sample, Error> {
        match self.query("--get-cell-info").await.ok().and_then(|answer| cells(&answer)) {
            Some(sample) => Ok(sample),
            None => self.serving_cell().await,
        }
    }

    async fn serving_cell(&self) -> Result<Sample, Error> {
        let signal = &self.query("--signal-get").await?["modem"]["signal"];
        let dbm = MEASURES.iter().find_map(|(radio, measure)| value::dbm(signal[radio][measure].as_str()?).ok());
        // ModemManager measures nothing until it has a rate, and loses the rate when the modem restarts.
        if signal["refresh"]["rate"].as_str().is_none_or(|rate| rate == "0" || rate == "--") {
            self.mmcli.output(&["--modem", &self.id, "--signal-setup=1"]).await?;
        }
        let location = self.query("--location-get").await?;
        let serving =
            location["modem"]["location"]["3gpp"]["cid"].as_str().and_then(hexadecimal).filter(|id| id != "0");
        if serving.is_none() && dbm.is_some() {
            let reason = format!("no cell id: run `mmcli --modem {} --location-enable-3gpp`", self.id);
            return Err(self.mmcli.error(&["--modem", &self.id, "--location-get"], reason));
        }
        Ok(Sample { signals: Some(serving.clone().zip(dbm).into_iter().collect()), serving, position: None })
    }

    async fn query(&self, action: &str) -> Result<Value, Error> {
        let arguments = ["--modem", &self.id, "--output-json", action];
        let output = self.mmcli.output(&arguments).await?;
        serde_json::from_str(&output).map_err(|error| self.mmcli.error(&arguments, format!("not JSON: {error}")))
    }
}

/// Parses the cells of `--get-cell-info`, each a string of `key: value` pairs. None if no cell has a signal.
fn cells(answer: &Value) -> Option<Sample> {
    let (mut signals, mut serving): (Vec<(String, Dbm)>, _) = (Vec::new(), None);
    for cell in answer["modem"]["generic"]["cell-info"].as_array()?.iter().filter_map(Value::as_str) {
        let field = |key: &str| cell.split(", ").find_map(|pair| pair.strip_prefix(key)?.strip_prefix(": "));
        let physical = || Some(format!("pci-{}", hexadecimal(field("physical ci")?)?));
        let Some(name) = field("ci").and_then(hexadecimal).filter(|id| id != "0").or_else(physical) else { continue };
        if field("serving") == Some("yes") {
            serving.get_or_insert_with(|| name.clone());
        }
        signals
            .extend(["rsrp", "rscp"].into_iter().find_map(|key| value::dbm(field(key)?).ok()).map(|dbm| (name, dbm)));
    }
    (!signals.is_empty()).then(|| Sample { signals: Some(value::strongest(signals)), serving, position: None })
}

fn hexadecimal(text: &str) -> Option<String> {
    u64::from_str_radix(text, 16).ok().map(|id| format!("{id:x}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A modem that answers these actions and fails all others.
    fn modem(answers: &[(&str, Value)]) -> Modem {
        let arms: String = answers.iter().map(|(action, json)| format!("*{action}) echo '{json}';; ")).collect();
        let script = format!("case \"$*\" in {arms} *) echo \"error: unsupported: $*\" >&2; exit 1;; esac");
        Modem { mmcli: Program::mock(&script), id: "any".to_owned() }
    }

    fn signal(rate: &str, rsrp: &str) -> (&'static str, Value) {
        let lte = json!({"rsrp": "-32768.00", "rssi": "--"});
        ("--signal-get", json!({"modem": {"signal": {"refresh": {"rate": rate}, "lte": lte, "5g": {"rsrp": rsrp}}}}))
    }

    fn location(cid: &str) -> (&'static str, Value) {
        ("--location-get", json!({"modem": {"location": {"3gpp": {"cid": cid, "tac": "00002A"}}}}))
    }

    #[tokio::test]
    async fn cell_info_gives_the_serving_cell_and_its_neighbours() {
        let cells = [
            "cell type: lte, serving: no, physical ci: 2B, earfcn: 1300, rsrp: -99.600000, rsrq: -14.000000",
            "cell type: lte, serving: yes, operator id: 00101, tac: 2A, ci: A1B2C03, physical ci: 1F, rsrp: -88.000000",
            "cell type: gsm, serving: no, arfcn: 12",
        ];
        let modem = modem(&[("--get-cell-info", json!({"modem": {"generic": {"cell-info": cells}}}))]);
        let sample = modem.measure().await.unwrap();
        assert_eq!(sample.signals.unwrap(), [("a1b2c03".to_owned(), Dbm(-88)), ("pci-2b".to_owned(), Dbm(-100))]);
        assert_eq!(sample.serving.unwrap(), "a1b2c03");
    }

    #[tokio::test]
    async fn without_cell_info_the_serving_cell_comes_from_signal_and_location() {
        let sample = modem(&[signal("1", "-95.00"), location("0A1B2C03")]).measure().await.unwrap();
        assert_eq!(sample.signals.unwrap(), [("a1b2c03".to_owned(), Dbm(-95))]);
        let silent = modem(&[signal("1", "--"), location("--")]).measure().await.unwrap();
        assert_eq!((silent.signals, silent.serving), (Some(Vec::new()), None));
    }

    #[tokio::test]
    async fn a_modem_that_is_not_set_up_is_given_a_rate_or_names_the_remedy() {
        let error = modem(&[signal("0", "--")]).measure().await.unwrap_err().to_string();
        assert!(error.contains("unsupported: --modem any --signal-setup=1"), "{error}");
        let error = modem(&[signal("1", "-95.00"), location("--")]).measure().await.unwrap_err().to_string();
        assert!(error.contains("--location-enable-3gpp"), "{error}");
    }
}
