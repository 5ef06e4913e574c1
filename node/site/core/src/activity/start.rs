//! The steps that precede each way of letting a container's processes run. `Protector::open_gate` and `Lifecycle::launch` take them.

/// The way in which a container that exists gets its processes.
#[derive(Clone, Copy, Debug)]
pub enum StartCause {
    /// New processes: by a command, an update, a restart policy, a schedule or a reboot.
    Fresh,
    Wake,
    /// The processes of a backup.
    Restore,
    Takeover,
}

/// The steps of a start.
pub struct StartSteps {
    /// Gives a job's open run its result, because the start erases the evidence.
    pub closes_run: bool,
    /// Refuses a container that was stopped for disk space.
    pub checks_disk: bool,
    /// Waits for a protected container's lease.
    pub awaits_lease: bool,
    pub begins_run: NewRun,
}

/// Says when a start begins a new run for the endings and the health check.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NewRun {
    Never,
    /// A failure is followed by a fresh start, which begins the run.
    OnSuccess,
    Always,
}

impl StartCause {
    /// Every start also enforces the container's isolation.
    pub const fn steps(self) -> StartSteps {
        match self {
            Self::Fresh => {
                StartSteps { closes_run: true, checks_disk: true, awaits_lease: true, begins_run: NewRun::Always }
            }
            // The run continues. A stop for disk space ends a sleep, so no sleeper is stopped for that.
            Self::Wake => {
                StartSteps { closes_run: false, checks_disk: false, awaits_lease: true, begins_run: NewRun::Never }
            }
            // A job's open run continues in the restored processes.
            Self::Restore => {
                StartSteps { closes_run: false, checks_disk: true, awaits_lease: true, begins_run: NewRun::OnSuccess }
            }
            // The failover orders the attempt once it has the fence, and a stop for disk space was the lost site's.
            Self::Takeover => {
                StartSteps { closes_run: false, checks_disk: false, awaits_lease: false, begins_run: NewRun::Never }
            }
        }
    }
}
