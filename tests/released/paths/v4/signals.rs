//! The public paths of `godwit_signals` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_signals::{Error, Sample, Source, short_cell_id, trace};
    Error { variants(Source{0} Io{operation cause} Line{line reason} Trace{0} Program{command reason} Gpsd{address
        cause} Skipped{line reason}) }
    Sample { literal(signals serving position) }
    Source { variants(Stdin Wifi{0} Modem{0} Gpsd{0} Trace{path select}) methods(open) }
}
module! {
    use godwit_signals::trace::{Entry, Format, Recording, is_stream, load, load_tolerant, split_selection, stream,
        stream_tolerant};
    Entry { literal(format line after sample) }
    Format { variants(Lines Table FloatingCar Gpx Nmea) }
    Recording { fields(entries warnings) }
}
