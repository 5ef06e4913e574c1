//! Logs as phones, scanners and spreadsheets write them: their cells, headings and damaged lines.

mod common;

use common::{file, read};
use godwit_signals::{Error, Source, short_cell_id, trace};

#[test]
fn a_short_cell_id_is_qualified_by_its_node_or_location_area() {
    let phone = "Timestamp\tNode\tCellID\tLAC\tNetworkTech\tLevel\n\
        2024.03.09_08.00.00\t311\t2\t70\t4G\t-81\n2024.03.09_08.00.01\t412\t2\t70\t4G\t-99\n\
        2024.03.09_08.00.02\t412\t0\t70\t4G\t-98\n2024.03.09_08.00.03\t-\t20517\t70\t2G\t-77\n";
    let named = "0 311-2=-81 serving=311-2\n1000 412-2=-99 serving=412-2\n\
        2000 412-0=-98 serving=412-0\n3000 70-20517=-77 serving=70-20517";
    for (text, expected) in [
        (phone, named),
        ("ms,eNB,CID,RSRP,serving\n0,311,2,-81,yes\n0,412,2,-99,no", "0 311-2=-81 412-2=-99 serving=311-2"),
        ("ms,eNB,CID,RSRP,serving\n0,311,2,-81,2", "0 311-2=-81 serving=311-2"),
        ("ms,Node,CellID,RSRP\n0,311.0,2.0,-81.0", "0 311-2=-81"),
        ("ms,eNB,CellID,RSRP\n0,311,79618,-81", "0 79618=-81"),
        ("ms,Node,CellID,RAWCELLID,RSRP\n0,3,2,770,-81", "0 770=-81"),
        ("ms,node,site,dbm\n0,4,7,-81", "0 7=-81"),
    ] {
        assert_eq!(read(text, None), expected);
    }
    assert_eq!(["311-2", "pci-2", "2", "311-b"].map(short_cell_id), [Some("2"), None, None, None]);
}

#[test]
fn a_malformed_line_is_skipped_with_a_warning_and_adds_nothing() {
    let long = |row: &str| format!("time_s,site,dbm,lat,lon\n0,a,-60\n{row}\n2,a,-62\n");
    let plain = |line: &str| format!("# a drive\n0 a=-60\n{line}\n2000 a=-62\n");
    for (text, cause) in [
        (long("1,a,-340,41,-8"), "not a signal strength"),
        (long("1,a,99"), "not a signal strength"),
        (long("1,,-61"), "no site"),
        (long("1,a,-61,200,200"), "no position"),
        (long("1,a,-61,41"), "only one of two"),
        (long("1,a,-61,41,-8,5"), "6 fields"),
        (long("soon,a,-61"), "`soon` is not a time"),
        (long("#DIV/0!,a,-61"), "`#DIV/0!` is not a time"),
        (long("#¡VALOR!,a,-61"), "is not a time"),
        (long("#NV,a,-61"), "is not a time"),
        (long("#######,a,-61"), "is not a time"),
        (long("#N/A,a,-61"), "no time"),
        (long("1,#REF!,-61"), "error value"),
        (long("1,a,#NAME?"), "not a signal strength"),
        ("site;ms;dbm\na;0;-60\n#REF!;1000;-61\na;2000;-62".to_owned(), "error value"),
        ("ms,vehicle,a\n0,bus,-60\n1000,#N/A,-61\n2000,bus,-62".to_owned(), "no vehicle"),
        ("ms,a,b\n0,-60\n1000,-61,7\n2000,-62".to_owned(), "column `b`"),
        (plain("1000 a=-340"), "not a signal strength"),
        (plain("#VALUE! a=-61"), "error value"),
        (plain("1000 #REF!=-61"), "error value"),
    ] {
        let result = read(&text, None);
        let (entries, warning) = result.rsplit_once('\n').unwrap_or_default();
        assert_eq!(entries, "0 a=-60\n2000 a=-62", "{text}\n{result}");
        assert!(warning.starts_with("line 3 of the trace is skipped:") && warning.contains(cause), "{warning}");
        assert!(matches!(trace::load(file(&text).path(), None), Err(Error::Line { line: 3, .. })), "{text}");
    }
}

#[test]
fn comments_and_unavailable_values_get_no_warning() {
    let text = "ms,cell,rsrp\n0,a,-60\n#1000,a,-61\n######\n### stop 2 ###\n#TODO! bay 3\n2000,2147483647,2147483647";
    assert_eq!(read(text, None), "0 a=-60\n2000");
}

#[test]
fn ten_skipped_lines_are_named_and_the_others_counted() {
    let result = read(format!("ms,a\n0,-60\n{}", "1,-340\n".repeat(25)), None);
    assert_eq!(result.lines().count(), 12);
    assert!(result.ends_with("25 lines are skipped in all"), "{result}");
}

#[test]
fn a_stream_goes_on_after_a_skipped_row_and_ends_at_a_wrong_order() {
    let mut items = Vec::new();
    trace::stream_tolerant("ms,a\n0,-60\n1,-340\n2,-62\n1,-63\n9,-64".as_bytes(), None, |item| {
        items.push(item);
        true
    });
    assert!(matches!(items[..], [Err(Error::Skipped { line: 3, .. }), Ok(_), Err(Error::Line { line: 5, .. })]));
}

#[tokio::test]
async fn a_source_passes_on_the_warnings_of_its_file() {
    let file = file("0 a=-340\n1 serving=b\n");
    let mut samples = Source::Trace { path: file.path().to_owned(), select: None }.open().unwrap();
    assert!(matches!(samples.recv().await, Some(Err(Error::Skipped { line: 1, .. }))));
    assert_eq!(samples.recv().await.unwrap().unwrap().serving.unwrap(), "b");
}

#[test]
fn the_headings_and_titles_of_loggers_are_recognised() {
    let survey = "Scanner-2,appRelease=7,model=van\nMAC,SSID,FirstSeen,RSSI,CurrentLatitude,CurrentLongitude\n\
        02:00:00:00:00:0a,12\" pizza,2024-03-09 08:00:00,-58,0.0,0.0\n\
        02:00:00:00:00:0b,\"a,\"\"b\",2024-03-09 08:00:04,-66,38.5,-9.25\n";
    for (text, expected) in [
        (survey, "0 02:00:00:00:00:0a=-58\n4000 02:00:00:00:00:0b=-66 lat=38.5 lon=-9.25"),
        ("Timestamp;ECI;PCI;SS-RSRP\n1710000000000;79618;31;-90", "0 79618=-90"),
        ("time_s,CI,RxLev\n0,79618,-90", "0 79618=-90"),
        ("2024\nthreshold=-95\nTime:,08:00:00\nms,a\n0,-60", "0 a=-60"),
        ("# time_s,site,dbm\n0,a,-60\n1,a,-61", "0 a=-60\n1000 a=-61"),
        ("ms,mac,ci\n0,-60,-70", "0 mac=-60 ci=-70"),
    ] {
        assert_eq!(read(text, None), expected);
    }
}

#[test]
fn a_missing_heading_is_named() {
    for (text, message) in [
        ("ms;Mast;RSRP\n0;7;-90", "line 1 of the trace: the header has `RSRP`, but no column for the transmitter"),
        ("ms;BSSID;Power\n0;7;-90", "line 1 of the trace: the header has `BSSID`, but no column for the signal"),
        ("app=scan\nMAC,When,RSSI\n7,0,-90", "line 2 of the trace: the header has no time column"),
    ] {
        let error = read(text, None);
        assert!(error.starts_with(message), "{error}");
    }
}

#[test]
fn a_file_above_the_limit_is_refused_before_it_is_read() {
    let file = file("0 a=-60\n");
    file.as_file().set_len(3 << 30).unwrap();
    assert!(trace::load(file.path(), None).unwrap_err().to_string().contains("larger than 2048 MiB"));
}
