//! The public paths of `godwit_forecast` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_forecast::{Condition, DAY, Detector, Failure, Forecast, Forecaster, Kind, Log, MAX_FAILURES, Method};
    Condition { variants(Working EngineAbsent Stopping Idle) }
    Detector { methods(new heard tick) calls(T::retain(any(), |_| true);) }
    Failure { literal(site kind start end) }
    Forecast { fields(outlook method) }
    Forecaster { methods(new memory forecast) }
    Kind { variants(Crash Reboot Engine Isolated Silent Handoff) methods(name) }
    Log { methods(new since failures record end rename) calls(T::retain(any(), |_| true);) }
    Method { variants(MovingAverage Svr) methods(name) }
}
