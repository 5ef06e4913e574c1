//! The public paths of `godwit_signals` at bf16ee0. Generated; do not edit.

module! {
    use godwit_signals::{Error, Sample, Source, trace};
    Error { variants(Source{0} Io{operation cause} Line{line reason} Trace{0} Program{command reason} Gpsd{address
        cause}) }
    Sample { fields(signals serving position) }
    Source { variants(Stdin Wifi{0} Modem{0} Gpsd{0} Trace{path select}) methods(open) }
}
module! {
    use godwit_signals::trace::{Entry, Format, is_stream, load, split_selection, stream};
    Entry { fields(format line after sample) }
    Format { variants(Lines Table FloatingCar) }
}
