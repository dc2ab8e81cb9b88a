//! Free space that will not last for a week.

use super::{Problem, ProblemCode};
use crate::peers::space::Free;

const WARNING_DAYS: f64 = 7.0;

pub(super) fn of_forecast(free: &Free) -> Option<Problem> {
    // A full cluster has a problem of its own.
    let days = free.days_left.filter(|days| *days < WARNING_DAYS && free.bytes > 0)?;
    let message = format!(
        "the free space is down to {}: add disks, or delete volumes and snapshots",
        free.line()
    );
    // Receivers are told again on the last day.
    Some(ProblemCode::SpaceRunningOut.problem(message).with_extent(u64::from(days < 1.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_than_a_week_is_a_problem() {
        let extent = |bytes, days_left| Some(of_forecast(&Free { bytes, days_left })?.extent);
        assert_eq!([extent(9, None), extent(9, Some(7.0)), extent(0, Some(0.0))], [None; 3]);
        assert_eq!([extent(9, Some(6.9)), extent(9, Some(0.5))], [Some(0), Some(1)]);
    }
}
