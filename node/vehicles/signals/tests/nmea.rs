//! NMEA 0183 gives one position for each fix, from a file or a pipe.

mod common;

use common::read;
use godwit_signals::Source;

const HERE: &str = "lat=41.125 lon=-8.6";

fn sentence(body: &str) -> String {
    format!("${body}*{:02X}\r\n", body.bytes().fold(0, |sum, byte| sum ^ byte))
}

fn rmc(time: &str, date: &str) -> String {
    sentence(&format!("GNRMC,{time},A,4107.500,N,00836.000,W,3.1,90.0,{date},,,A"))
}

fn gga(time: &str) -> String {
    sentence(&format!("GPGGA,{time},4107.500,N,00836.000,W,1,07,1.1,12.0,M,50.1,M,,"))
}

/// The milliseconds of the entries, and the warnings.
fn times(sentences: &[String]) -> String {
    read(sentences.concat(), None).replace(&format!(" {HERE}"), "").replace('\n', " ")
}

#[test]
fn every_talker_and_hemisphere_is_read() {
    for talker in ["GP", "GN", "GL", "GA", "BD", "GB"] {
        let rmc = sentence(&format!("{talker}RMC,080000,A,3351.000,S,15112.600,E,0,0,090324,,"));
        let gga = sentence(&format!("{talker}GGA,080000.20,4107.500,N,00836.000,W,2,07,1.1,12.0,M,,,,"));
        assert_eq!(read(rmc + &gga, None), format!("0 lat=-33.85 lon=151.21\n200 {HERE}"));
    }
}

#[test]
fn the_sentences_of_one_fix_give_one_entry_and_others_give_none() {
    let others = ["GPGSV,1,1,01,07,40,100,33", "GPVTG,90.0,T,,M,3.1,N,5.7,K", "PGRMC,A,1,2"].map(sentence).concat();
    let log =
        [others.clone(), gga("080000"), rmc("080000.00", "090324"), others, gga("080001"), rmc("080000", "090324")];
    assert_eq!(times(&log), "0 1000");
}

#[test]
fn time_runs_on_across_midnight_and_days() {
    assert_eq!(times(&[gga("235959.5"), gga("000000.5")]), "0 1000");
    assert_eq!(times(&[rmc("235959", "311299"), gga("000000"), rmc("000000", "010100"), gga("000001")]), "0 1000 2000");
    assert_eq!(times(&[rmc("080000", "280224"), rmc("080000", "010324")]), "0 172800000");
    assert_eq!(times(&[rmc("170000", "090324"), gga("080000"), rmc("080000", "100324")]), "0 54000000");
    let corrected = times(&[gga("080100"), gga("080000"), gga("080001")]);
    assert!(corrected.starts_with("0 1000 line 2 of the trace is skipped: its time jumps back"), "{corrected}");
}

#[test]
fn void_fixes_give_no_position() {
    let void = [
        "GPRMC,,V,,,,,,,,,,N",
        "GPRMC,075958,V,4107.500,N,00836.000,W,0,0,090324,,",
        "GPRMC,075958,A,4107.500,N,00836.000,W,0,0,090324,,,N",
        "GPGGA,075959,4107.500,N,00836.000,W,0,00,,,M,,M,,",
    ];
    let void = void.map(sentence).concat();
    assert_eq!(times(&[void.clone(), gga("080000")]), "0");
    assert!(read(void, None).contains("all its fixes are void"));
    assert!(read(sentence("GPGSV,1,1,00"), None).contains("no RMC or GGA"));
}

#[test]
fn a_damaged_sentence_is_skipped_with_a_warning() {
    for (line, cause) in [
        (gga("080001").replace("4107", "4108"), "checksum is"),
        (gga("080001")[..40].to_owned() + "\n", "cut short"),
        (gga("080001")[..40].to_owned(), "cut short"),
        (gga("250001"), "not a time"),
        (rmc("080001", "091324"), "not a date"),
        (sentence("GPGGA,080001,4175.000,N,00836.000,W,1"), "degrees and minutes"),
        (sentence("GPGGA,080001,4107.500,E,00836.000,W,1"), "degrees and minutes"),
        (sentence("GPRMC,080001,A,4107.500"), "too few fields"),
        ("noise\n".to_owned(), "not an NMEA sentence"),
    ] {
        let result = times(&[gga("080000"), line, gga("080002")]);
        assert!(result.starts_with("0 2000 line 2 of the trace is skipped") && result.contains(cause), "{result}");
    }
    assert!(read(gga("080001").replace("4107", "4108"), None).starts_with("line 1 of the trace: its checksum"));
}

#[test]
fn a_log_may_lack_checksums_have_prefixes_or_begin_anywhere() {
    let log = [gga("080000"), gga("080001")];
    assert_eq!(times(&log.clone().map(|line| format!("{}\n", &line[..line.len() - 5]))), "0 1000");
    assert_eq!(times(&log.clone().map(|line| format!("NMEA,{},1709971200000\n", line.trim()))), "0 1000");
    assert_eq!(times(&["{\"class\":\"VERSION\"}\n".to_owned(), log.concat()]), "0 1000");
    let first = sentence("GPRMC,075959,A,3351.000,S,15112.600,E,0,0,090324,,");
    for at in 1..first.len() {
        let mut entries = 0;
        godwit_signals::trace::stream((first[at..].to_owned() + &log.concat()).as_bytes(), None, |entry| {
            entries += usize::from(entry.is_ok_and(|entry| entry.sample.position.is_some()));
            true
        });
        assert_eq!(entries, 2, "{}", &first[at..]);
    }
}

#[tokio::test]
async fn a_pipe_gives_each_fix_as_it_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("receiver");
    assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
    let mut samples = Source::Trace { path: path.clone(), select: None }.open().unwrap();
    for time in ["080000", "180000"] {
        std::fs::write(&path, gga(time)).unwrap();
        assert_eq!(samples.recv().await.unwrap().unwrap().position.unwrap().lat_e7, 411_250_000);
    }
}
