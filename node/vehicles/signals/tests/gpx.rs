//! GPX tracks are replayed by their times, or refused with the cause.

mod common;

use common::{file, read};
use godwit_signals::trace;

fn gpx(content: &str) -> String {
    format!(
        "<?xml version=\"1.0\"?>\n<gpx version=\"1.1\" xmlns=\"http://www.topografix.com/GPX/1/1\">\n{content}</gpx>\n"
    )
}

fn point(lat: u8, time: &str) -> String {
    format!("<trkpt lat=\"{lat}\" lon=\"-8.5\"><ele>3</ele><time>{time}</time></trkpt>\n")
}

/// A track with a point for each minute, whose latitude is that minute.
fn track(name: &str, minutes: &[u8]) -> String {
    let points: String =
        minutes.iter().map(|minute| point(*minute, &format!("2024-03-09T08:{minute:02}:00Z"))).collect();
    format!("<trk>{name}<trkseg>\n{points}</trkseg></trk>\n")
}

#[test]
fn segments_follow_each_other_with_fractions_and_offsets() {
    let text = gpx(&format!(
        "<metadata><time>2030-01-01T00:00:00Z</time></metadata><wpt lat=\"1\" lon=\"1\"><time>x</time></wpt>\
         <trk><trkseg>{}{}</trkseg><trkseg/><trkseg>{}{}</trkseg></trk>",
        point(1, "2024-12-31T23:59:59.250Z"),
        point(2, "2025-01-01T01:00:00+01:00"),
        point(3, "\n 2024-12-31T20:30:01.5-03:30 "),
        point(4, "2025-01-01T00:00:02"),
    ));
    let expected = "0 lat=1 lon=-8.5\n750 lat=2 lon=-8.5\n2250 lat=3 lon=-8.5\n2750 lat=4 lon=-8.5";
    assert_eq!(read(&text, None), expected);
    assert_eq!(read(text.replace("1.1", "1.0").replace("GPX/1/1", "GPX/1/0"), None), expected);
    let extended =
        text.replace("<ele>3</ele>", "<name>p</name><extensions><e:time xmlns:e=\"e\">9</e:time></extensions>");
    assert_eq!(read(format!("\u{feff}\n  {extended}"), None), expected);
}

#[test]
fn a_file_of_one_long_line_is_read() {
    let text = gpx(&track("<name>Évora</name>", &[5; 2000])).replace('\n', "");
    let wide: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.into_bytes(), wide] {
        let entries = trace::load(file(bytes).path(), Some("Évora")).unwrap();
        assert_eq!((entries.len(), entries[1999].line, entries[0].format), (2000, 1, trace::Format::Gpx));
    }
}

#[test]
fn tracks_follow_each_other_or_one_is_selected_by_its_name_or_number() {
    let (out, back) = (track("<name>Out &amp; about</name>", &[1, 2]), track("<name><![CDATA[Run #2]]></name>", &[4]));
    let text = gpx(&[out.clone(), back.clone(), track("", &[6])].concat());
    assert_eq!(read(&text, None).lines().last(), Some("300000 lat=6 lon=-8.5"));
    assert_eq!(read(&text, Some("Out & about")), "0 lat=1 lon=-8.5\n60000 lat=2 lon=-8.5");
    assert_eq!(read(&text, Some("3")), "0 lat=6 lon=-8.5");
    assert!(read(&text, Some("home")).ends_with("select one such as `Out & about`, `Run #2`, `3`"));
    assert!(read(gpx(&[back, out].concat()), None).contains("does not follow `Run #2` in time: select one"));

    let file = file(&text);
    let (path, select) = trace::split_selection(format!("{}#Run #2", file.path().display()).as_ref());
    assert_eq!(trace::load(&path, select.as_deref()).unwrap()[0].to_string(), "0 lat=4 lon=-8.5");
}

#[test]
fn a_plan_without_times_is_refused() {
    let untimed = read(gpx("<trk><trkseg>\n<trkpt lat=\"1\" lon=\"2\"/></trkseg></trk>"), None);
    assert!(untimed.starts_with("line 4 of the trace: the track point has no <time>"), "{untimed}");
    assert!(read(gpx("<rte><rtept lat=\"1\" lon=\"2\"/></rte>"), None).contains("export a recorded track"));
}

#[test]
fn a_malformed_point_or_a_cut_end_is_skipped_with_a_warning() {
    let whole = gpx(&track("", &[1, 2]));
    let cut = |at: &str| whole[..whole.rfind(at).unwrap()].to_owned();
    for (text, cause) in [
        (whole.replace("<time>2024-03-09T08:02:00Z</time>", ""), "no <time>"),
        (whole.replace("2024-03-09T08:02:00Z", "08:02:00"), "not a time such as"),
        (whole.replace("lat=\"2\"", "lat=\"92\""), "no position"),
        (whole.replace("lat=\"2\"", ""), "no attribute `lat`"),
        (whole.replace("02:00Z</time>", "02:00Z</time><fix>none</fix>"), "without a fix"),
        (cut("<trkpt"), "cut short"),
        (cut("8.5"), "cut short"),
        (cut("ime>"), "cut short"),
    ] {
        let result = read(&text, None);
        assert!(result.starts_with("0 lat=1 lon=-8.5\nline ") && result.contains(cause), "{result}");
    }
    assert!(read(whole.replacen("</ele>", "</elf>", 1), None).starts_with("line 4 of the trace: malformed XML"));
}
