//! Detects clock skew between nodes. A node's clock counts as wrong if most of its peers disagree with it.

/// Clocks that differ by more than this disagree.
pub const OFFSET_MAX_US: u64 = 5_000_000;

/// The peer's wall clock minus this node's, assuming that the peer read its clock halfway through the round trip.
pub(super) fn offset_us(sent_us: u64, theirs_us: u64, received_us: u64) -> i64 {
    let middle_us = sent_us + received_us.saturating_sub(sent_us) / 2;
    i64::try_from(i128::from(theirs_us) - i128::from(middle_us)).unwrap_or(i64::MAX)
}

/// Finds the peers whose clocks differ from this node's by more than `OFFSET_MAX_US`, and takes the direction with more of them.
///
/// Returns their number, their smallest offset in ms, and whether this node's clock is "ahead of" or "behind" theirs.
fn dissent(offsets_us: &[i64]) -> Option<(usize, u64, &'static str)> {
    let group = |(sign, direction): (i64, &'static str)| {
        let offsets = offsets_us.iter().filter(|offset| offset.signum() == sign).map(|offset| offset.unsigned_abs());
        let offsets = offsets.filter(|offset| *offset > OFFSET_MAX_US);
        Some((offsets.clone().count(), offsets.min()? / 1000, direction))
    };
    [(-1, "ahead of"), (1, "behind")].into_iter().filter_map(group).max()
}

/// The fault that this node reports if the clocks of most of its peers disagree with its own.
pub(super) fn fault(offsets_us: &[i64]) -> Option<String> {
    let (_, by_ms, direction) = dissent(offsets_us).filter(|(peers, ..)| peers * 2 > offsets_us.len())?;
    Some(format!(
        "has a clock that is {} s {direction} most of its peers: check time synchronisation (NTP)",
        (by_ms + 500) / 1000
    ))
}

/// Why a new node whose clock reads `theirs_us` is not admitted, if the fleet's clocks read `fleet_us`.
pub(super) fn refusal(name: &str, theirs_us: u64, fleet_us: u64) -> Option<String> {
    let by_us = theirs_us.abs_diff(fleet_us);
    let direction = if theirs_us > fleet_us { "ahead of" } else { "behind" };
    (by_us > OFFSET_MAX_US).then(|| {
        let (by_ms, max_ms) = (by_us / 1000, OFFSET_MAX_US / 1000);
        format!("the clock of node `{name}` is {by_ms} ms {direction} the fleet's (the limit is {max_ms} ms): check time synchronisation (NTP)")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_odd_one_out_reports_its_clock() {
        assert_eq!(fault(&[0, -30_000_000]), None);
        assert!(fault(&[30_000_000, 29_900_000]).is_some_and(|fault| fault.contains("30 s behind")));
        assert!(fault(&[-30_000_000]).is_some(), "of two nodes, either may be wrong");
    }
}
