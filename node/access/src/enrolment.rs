//! The attribute by which a client learns whose consent to a recovery it may follow.

use godwit_protocol::OperatorId;
use godwit_protocol::attributes::Tag;
use serde::{Deserialize, Serialize};

/// The attribute of a client's enrolment that names the operator of the enrolling site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolledBy(pub OperatorId);

impl Tag for EnrolledBy {
    const TAG: u16 = 79;
    const CRITICAL: bool = false;
}
