//! An [`Ailment`] on the wire. The peer protocol uses the numbers of the administration API.

use dag_types::fitness::Ailment;

use crate::admin::v1::CopyAilment;

/// The number of a `CopyAilment`.
pub fn to_number(ailment: Ailment) -> i32 {
    i32::from(match ailment {
        Ailment::LowDisk => CopyAilment::LowDisk,
        Ailment::SlowDisk => CopyAilment::SlowDisk,
        Ailment::FailingDisk => CopyAilment::FailingDisk,
        Ailment::SlowApply => CopyAilment::SlowApply,
        Ailment::Unreplicated => CopyAilment::Unreplicated,
    })
}

/// The ailment of a number; none for 0, and for one that a later release added.
pub fn from_number(number: i32) -> Option<Ailment> {
    match CopyAilment::try_from(number).ok()? {
        CopyAilment::Unspecified => None,
        CopyAilment::LowDisk => Some(Ailment::LowDisk),
        CopyAilment::SlowDisk => Some(Ailment::SlowDisk),
        CopyAilment::FailingDisk => Some(Ailment::FailingDisk),
        CopyAilment::SlowApply => Some(Ailment::SlowApply),
        CopyAilment::Unreplicated => Some(Ailment::Unreplicated),
    }
}
