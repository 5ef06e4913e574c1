//! Traces as people save them are read, or refused with their line and cause.

use std::io::Write;

use godwit_signals::{Source, trace};

const DRIVE: &str = "0 porto=-60 faro=-110\n1500 porto=-71 faro=-95";

/// The trace as plain lines, or the error.
fn read(bytes: impl AsRef<[u8]>, select: Option<&str>) -> String {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes.as_ref()).unwrap();
    match trace::load(file.path(), select) {
        Ok(entries) => entries.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"),
        Err(error) => error.to_string(),
    }
}

#[test]
fn every_spelling_of_a_drive_gives_the_same_entries() {
    for text in [
        DRIVE,
        "\u{feff}# a drive\r\n\r\n0 porto=-60 faro=-110 # start\r\n1500\tporto=-70.5 faro=-95.4\r\n",
        "0 ms porto = -60 dBm, faro=\u{2212}110DBM\r1500ms porto=-70,5 faro=-95\r",
        "1795320907000 porto=-60 faro=-110\n1795320908500 porto=-71 faro=-95",
        "ms,porto,faro\n0,-60,-110\n1500,-70.5,-95\n",
        "sep=;\nDrive 7;;\n\nTime (s);porto (dBm);faro_dBm;Speed\n10;-60;-110;0\n;;;\n11,5;-70,5;-95 dBm;3\n",
        "time,porto,faro\n0,-60,-110\n1500,\"-70,5\",-95\n",
        "time\tporto\tfaro\n0\t-60\t-110\n1.5\t-71\t-95\n",
        "T_MS, Site, RSSI, Note\n0, porto, -60,\"a\nb\"\n0, faro, -110\n1500, porto, -71\n1500, faro, -95\n1500, lagos, n/a",
        "timestamp,porto,faro\n2024-02-29T23:59:59Z,-60,-110\n2024-03-01T01:00:00.5+01:00,-71,-95",
        "time,porto,faro\n31/12/2024 11:59:59 PM,-60,-110\n01/01/2025 12:00:00.5 AM,-71,-95",
    ] {
        assert_eq!(read(text, None), DRIVE, "{text}");
        let units = || [0xfeff].into_iter().chain(text.encode_utf16());
        let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        assert_eq!([read(little, None), read(big, None), read(gzip(text), None)], [DRIVE; 3], "{text}");
    }
    assert!(read(b"0\0 \0a\0", None).contains("byte order mark"));
    assert_eq!(read(b"0 \xe9vora=-60", None), "0 évora=-60");
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn serving_sites_and_positions_are_read_and_sites_may_have_their_names() {
    let phone = "Timestamp,Longitude,Latitude,CellID,NetworkMode,RSRP,RSSI,RAWCELLID\n\
        2020.01.05_08.00.01,-8.5,41.25,1,5G,-90,-,7001\n2020.01.05_08.00.00,-8.5,41.25,1,5G,-91,-,7001\n\
        2020.01.05_08.00.03,-8.6,41.25,2,LTE,-80,-,7002\n";
    for (text, expected) in [
        ("5 Porto=-60 SERVING=Porto LAT=41.25 lon=-8,5", "5 Porto=-60 serving=Porto lat=41.25 lon=-8.5"),
        ("0 lon=-60 serving=-70\n9", "0 lon=-60 serving=-70\n9"),
        ("ms,site,dbm,serving\n0,a,-60,no\n0,b,-70,yes", "0 a=-60 b=-70 serving=b"),
        (phone, "0 7001=-91 serving=7001 lat=41.25 lon=-8.5\n2000 7002=-80 serving=7002 lat=41.25 lon=-8.6"),
    ] {
        assert_eq!(read(text, None), expected);
    }
}

#[test]
fn one_vehicle_of_floating_car_data_is_read_in_degrees_or_metres() {
    let xml = |head: &str, x: &str, y: &str| {
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{head}\n<fcd-export>\n<timestep time=\"3.00\"/>\n\
             <timestep time=\"4.00\">\n<vehicle id=\"a\" x=\"{x}\" y=\"{y}\"/>\n<vehicle id=\"b\" x=\"1\" y=\"1\"/>\n\
             </timestep>\n<timestep time=\"4.50\"><vehicle id=\"a\" x=\"0\" y=\"0\"/></timestep>\n</fcd-export>"
        )
    };
    let geo = "<!-- <fcd-output value=\"f.xml\"/>\n<fcd-output.geo value=\"true\"/> -->";
    let (degrees, metres) = ("0 lat=44.5 lon=11.3\n500 lat=0 lon=0", "0 lat=60.001 lon=10.002\n500 lat=60 lon=10");
    assert_eq!(read(xml(geo, "11.3", "44.5"), Some("a")), degrees);
    assert_eq!(read(xml("", "11.300000", "44.500000"), Some("a")), degrees);
    assert_eq!(read(xml("", "111.195", "111.195"), Some("a@60,10")), metres);
    let csv = "t_s,vehicle,x_m,y_m,speed_mps\n4,a,111.195,111.195,3\n4,b,1,1,0\n4.5,a,0,0,3";
    assert_eq!(read(csv, Some("a@60,10")), metres);
    let converted =
        "timestep_time;vehicle_id;vehicle_lane;vehicle_x;vehicle_y\n3;;;;\n4;a;e_0;11.300000;44.500000\n4.5;a;e;0;0";
    assert_eq!(read(converted, None), degrees);
    assert!(read(xml("", "1", "1"), None).starts_with("line 7 of the trace: there are several vehicles"));
    assert!(read(csv, Some("c")).contains("no vehicle `c`; its first is `a`"));

    let mut samples = Vec::new();
    trace::stream(csv.as_bytes(), Some("b"), |entry| {
        samples.push(entry.unwrap().sample);
        true
    });
    assert!(matches!(&samples[..], [sample] if sample.signals.is_none() && sample.position.is_some()));
}

#[test]
fn a_malformed_trace_is_refused_with_its_line_and_cause() {
    let long = format!("0 a=-1\n1 {}=-1", "a".repeat(70_000));
    let crowded = (0..300).fold("0".to_owned(), |line, n| format!("{line} s{n}=-1"));
    for (text, line, cause) in [
        ("# nothing", 0, "it is empty"),
        ("ms,porto", 0, "it is empty"),
        ("porto=-60", 1, "does not begin with milliseconds"),
        ("0 a=-60\n\n1 a", 3, "expected SITE=DBM"),
        ("0 a=60", 1, "-200 to 0 dBm"),
        ("0 a=NaN", 1, "not a signal strength"),
        ("0 a=-60 A=-61", 1, "occurs twice"),
        ("9 a=-60\r\n8 a=-60", 2, "earlier"),
        ("1,000 a=-60", 1, "thousands separator"),
        ("0 lat=41.5", 1, "both lat"),
        ("0 lat=91 lon=0", 1, "no position"),
        ("porto,faro\n-60,-70", 1, "time column"),
        ("ms,rssi\n0,-60", 1, "`site`"),
        ("ms,a\n\n# gap\n0,-70,5", 4, "decimal comma"),
        ("ms,a,fuel\n0,-70,31", 2, "column `fuel`"),
        ("ms,a\n5,-70\n4,-70", 3, "sort the rows"),
        ("time,a\n0,-70\n50,-70", 3, "`time_s` or `time_ms`"),
        ("time,a\n45429.52089,-70\n45429.52091,-70", 3, "day number"),
        ("ms,a\n0,-70\n1e300,-70", 3, "years after"),
        ("ms,a\n0,\"-70\n1,-70", 2, "quote is not closed"),
        ("<kml/>", 1, "sumo --fcd-output"),
        ("<fcd-export>\n<timestep time=\"0\">", 2, "malformed XML"),
        (&long, 2, "longer than"),
        (&crowded, 1, "more than 256"),
    ] {
        let error = read(text, None);
        let place = if line == 0 { "the trace:".to_owned() } else { format!("line {line} of the trace:") };
        assert!(error.starts_with(&place) && error.contains(cause), "{error}");
    }
    assert!(read(b"\xfd7zXZ\0", None).contains("xz -d"));
    assert!(read(DRIVE, Some("car")).contains("names no vehicles"));
    let packed = gzip(DRIVE);
    assert!(read(&packed[..packed.len() - 4], None).starts_with("cannot read"));
}

/// An archive of deflated members.
fn zip(members: &[(&str, &str)]) -> Vec<u8> {
    let (mut archive, mut directory) = (Vec::new(), Vec::new());
    let word = |length: usize| u32::try_from(length).unwrap().to_le_bytes();
    for (name, text) in members {
        // A gzip file is a header of 10 bytes, deflated data, its CRC and its length.
        let packed = gzip(text);
        let (data, end) = packed[10..].split_at(packed.len() - 18);
        let facts: [&[u8]; 5] =
            [&[20, 0, 0, 0, 8, 0, 0, 0, 0, 0], &end[..4], &word(data.len()), &end[4..], &word(name.len())];
        let (facts, name) = (facts.concat(), name.as_bytes());
        directory.extend([b"PK\x01\x02\x14\0", &facts[..], &[0; 10], &word(archive.len()), name].concat());
        archive.extend([b"PK\x03\x04", &facts[..], name, data].concat());
    }
    let count = &word(members.len())[..2];
    let end = [b"PK\x05\x06\0\0\0\0", count, count, &word(directory.len()), &word(archive.len()), &[0; 2]].concat();
    [archive, directory, end].concat()
}

#[test]
fn one_member_of_a_zip_archive_is_read() {
    let archive = zip(&[("d/", ""), ("d/one.txt", DRIVE), ("__MACOSX/d/._one.txt", "x"), ("d/two.txt", "0 a=-1")]);
    assert_eq!(read(&archive, Some("one")), DRIVE);
    assert!(read(&archive, None).contains("2 files of the archive match"));
    assert!(read(&archive, Some("three")).contains("no file `three`"));
    assert!(read(zip(&[("xl/workbook.xml", "")]), None).contains("save it as CSV"));
    for at in 0..archive.len() {
        let mut damaged = archive.clone();
        damaged[at] ^= 0x55;
        let text = read(damaged, Some("one"));
        assert!(text == DRIVE || text.contains("trace") || text.contains("archive"), "byte {at}: {text}");
    }
}

#[test]
fn a_name_in_utf8_is_selected_without_the_flag_for_it() {
    assert_eq!(read(zip(&[("évora.txt", DRIVE), ("faro.txt", "0 a=-1")]), Some("évora")), DRIVE);
}

#[test]
fn an_unreadable_archive_is_refused_with_its_cause() {
    let archive = zip(&[("one.txt", DRIVE)]);
    assert!(read(&archive[..archive.len() - 30], None).contains("damaged or truncated"));
    let header = archive.windows(4).rposition(|magic| magic == b"PK\x01\x02").unwrap();
    // The offsets of the flags, the method and the CRC in a header of the central directory.
    for (offset, cause) in [(8, "encrypted"), (10, "not deflated"), (16, "damaged")] {
        let mut changed = archive.clone();
        changed[header + offset] ^= 1;
        let text = read(changed, None);
        assert!(text.contains(cause), "{text}");
    }
}

#[test]
fn the_directory_of_an_archive_is_limited_to_4_mib() {
    let names: Vec<_> = (0..72).map(|number| format!("{number}-{}", "x".repeat(60_000))).collect();
    let members: Vec<_> = names.iter().map(|name| (name.as_str(), DRIVE)).collect();
    assert_eq!(read(zip(&members[..64]), Some("63-")), DRIVE);
    assert!(read(zip(&members), Some("63-")).contains("too many files"));
}

#[tokio::test]
async fn a_named_pipe_is_read_as_it_is_written_across_writers_and_bad_lines() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("signals");
    assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
    let mut samples = Source::Trace { path: path.clone(), select: None }.open().unwrap();
    let long = "x".repeat(65_540);
    for (line, serving) in [
        ("serving=a", Some("a")),
        ("b=loud", None),
        (&long, None),
        ("86400000 serving=b", Some("b")),
        ("serving=c", Some("c")),
    ] {
        std::fs::write(&path, format!("{line}\n")).unwrap();
        assert_eq!(samples.recv().await.unwrap().ok().and_then(|sample| sample.serving).as_deref(), serving);
    }
}

#[tokio::test]
async fn a_file_is_replayed_in_order_and_ends() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"0 serving=a\n20 serving=b\n").unwrap();
    let mut samples = Source::Trace { path: file.path().to_owned(), select: None }.open().unwrap();
    for name in ["a", "b"] {
        assert_eq!(samples.recv().await.unwrap().unwrap().serving.unwrap(), name);
    }
    assert!(samples.recv().await.is_none());
    let missing = Source::Trace { path: file.path().with_extension("gone"), select: None }.open().unwrap_err();
    assert!(missing.to_string().contains(".gone"), "{missing}");
}
