//! Reads measurements of delays from a CSV file.

use godwit_api::view::DelayPoint;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::sheet::{Header, line_number, reader};
use godwit_protocol::MilliCpu;
use godwit_protocol::profile::{MAX_POINTS, MAX_WORKLOADS, ProfileName, check_name};

/// The measurements of each workload, in the order of the file.
pub type Samples = Vec<(ProfileName, Vec<DelayPoint>)>;

/// A CPU limit, the sum of its delays, and their number.
type Sum = (MilliCpu, f64, f64);

const COLUMNS: [&str; 3] = ["workload", "cpu_percent", "delay_s"];

/// Reads a file, or standard input for `-`.
pub fn read(file: &str) -> Result<Samples, CliError> {
    let remedy = "give it the columns workload, cpu_percent and delay_s, and a row for each measurement".to_owned();
    parse(&input::read_edited(file.as_ref())?).map_err(|reason| CliError::Input {
        what: file.to_owned(),
        reason,
        remedy,
    })
}

/// Parses the text. Rows with the same workload and limit are averaged.
fn parse(text: &str) -> Result<Samples, String> {
    let header = Header::find(text, &COLUMNS).ok_or("it is empty")?;
    let columns = [header.column(COLUMNS[0])?, header.column(COLUMNS[1])?, header.column(COLUMNS[2])?];
    let mut sums: Vec<(ProfileName, Vec<Sum>)> = Vec::new();
    for row in reader(&text[header.start..], header.delimiter).records() {
        let row = row.map_err(|error| error.to_string())?;
        if header.skips(&row) {
            continue;
        }
        let at_line = |why: String| format!("line {}: {why}", line_number(text, &header, &row));
        if header.delimiter == b',' && row.get(header.headings.len()).is_some_and(|extra| extra.parse::<u64>().is_ok())
        {
            return Err(at_line("it has more fields than the header; a decimal comma needs quotes or `;`".to_owned()));
        }
        let (name, cpu, delay_ms) =
            point(columns.map(|column| row.get(column).unwrap_or_default())).map_err(at_line)?;
        let index = sums.iter().position(|(known, _)| *known == name).unwrap_or(sums.len());
        if index == sums.len() {
            sums.push((name, Vec::new()));
        }
        let points = &mut sums[index].1;
        match points.iter_mut().find(|(limit, ..)| *limit == cpu) {
            Some((_, sum, count)) => (*sum, *count) = (*sum + delay_ms, *count + 1.0),
            None => points.push((cpu, delay_ms, 1.0)),
        }
        if points.len() > MAX_POINTS || sums.len() > MAX_WORKLOADS {
            return Err(at_line(format!(
                "a service has at most {MAX_WORKLOADS} workloads with {MAX_POINTS} CPU limits each"
            )));
        }
    }
    if let Some((name, _)) = sums.iter().find(|(_, points)| points.len() < 2) {
        return Err(format!("the workload `{name}` has only one CPU limit, and a fit needs two"));
    }
    let mean = |(cpu_m, sum, count): Sum| DelayPoint { cpu_m, delay_ms: sum / count };
    let samples: Samples =
        sums.into_iter().map(|(name, points)| (name, points.into_iter().map(mean).collect())).collect();
    if samples.is_empty() { Err("it has no rows".to_owned()) } else { Ok(samples) }
}

fn point([name, percent, seconds]: [&str; 3]) -> Result<(ProfileName, MilliCpu, f64), String> {
    let name =
        ProfileName::new(&name.to_lowercase()).map_err(|long| format!("the workload's name is too long: {long}"))?;
    check_name(&name).map_err(|bad| bad.to_string())?;
    let number = |text: &str, column: &str, least: f64| {
        let value: Option<f64> = text.trim_end_matches(['%', ' ']).replace(',', ".").parse().ok();
        value
            .filter(|value| (least..=1e5).contains(value))
            .ok_or(format!("`{column}` must be a number from {least} to 100000"))
    };
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // the range is checked
    let cpu = MilliCpu((number(percent, COLUMNS[1], 1.0)? * 10.0).round() as u32);
    Ok((name, cpu, number(seconds, COLUMNS[2], 1e-6)? * 1e3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spreadsheets_export_reads_like_the_plain_file() {
        let plain = parse("workload,cpu_percent,delay_s\nhd,10,2.5\nhd,50,0.5\n").unwrap();
        let exported =
            "\u{feff}Delay_s;note;Workload;CPU_percent\r\n2,0;;HD;10 %\r\n3,0;;HD;10\r\n\"0,5\";x;hd;50\r\n;;;\r\n";
        assert_eq!(parse(exported).unwrap(), plain);
    }

    fn from_file(bytes: impl AsRef<[u8]>) -> Result<Samples, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read(file.path().to_str().unwrap()).map_err(|error| error.text(false))
    }

    #[test]
    fn titles_comments_and_encodings_change_nothing() {
        let plain = "workload,cpu_percent,delay_s\nsd,20,3\nsd,80,1\n";
        for text in [
            format!("Bench 4, workload, second run\n\n{plain}"),
            format!("{plain}# again, warm\n{plain}").replace('\n', "\r"),
            "sep=|\nWorkload|CPU %|Delay (s)\nsd|20|3\nsd|80|1".to_owned(),
        ] {
            let wide: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
            assert_eq!([from_file(&text), from_file(wide)], [parse(plain), parse(plain)], "{text}");
        }
        let long = format!("{plain}{}", "sd,20,3\n".repeat(300_000));
        assert!(from_file(long).unwrap_err().contains("larger than 2 MiB"));
    }

    #[test]
    fn a_bad_file_is_refused_by_its_cause() {
        let refusal = |rows: &str| parse(&format!("workload,cpu_percent,delay_s\n{rows}")).unwrap_err();
        assert!(refusal("hd,10,1\nhd,50,NaN").starts_with("line 3: `delay_s`"));
        assert!(refusal("hd,10,1\nhd,10,2").contains("only one CPU limit"));
        assert!(refusal("hd,10,1\n\n\nhd,50,2,5").starts_with("line 5: it has more fields"));
        assert!(refusal("#REF!,10,1").starts_with("line 2:"));
        assert_eq!(parse("Bench\nworkload;cpu_percent;ms").unwrap_err(), "it has no column `delay_s`");
        assert_eq!(refusal(""), "it has no rows");
        assert_eq!(parse("a,b\n1,2").unwrap_err(), "it has no column `workload`");
    }
}
