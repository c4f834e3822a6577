//! The oldest release that this one works with (`docs/protocols/versions.md`).

use crate::v1;

/// The major and minor version of the oldest release that interoperates with this one.
const OLDEST: (u64, u64) = (0, 5);

/// A node or a rollout's target has a release that does not interoperate with this one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{subject} has release {}, but this release works only with {}.{}.0 and later: install 0.5.0 or 0.6.0 on the way, with the \
     `causeway` of that release",
    version.escape_debug(), OLDEST.0, OLDEST.1
)]
pub struct TooOld {
    subject: String,
    version: String,
}

/// Checks a `version` such as `0.6.0+96b31bc`. Text that does not begin with two numbers names no release, and passes.
///
/// # Errors
/// [`TooOld`], which names `subject`.
pub fn check(subject: &str, version: &str) -> Result<(), TooOld> {
    let mut numbers = version.split('.').map(str::parse::<u64>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) if (major, minor) < OLDEST => {
            Err(TooOld { subject: subject.to_owned(), version: version.to_owned() })
        }
        _ => Ok(()),
    }
}

#[doc(hidden)]
impl v1::NodeRecord {
    /// Applies [`check`] to this node.
    ///
    /// # Errors
    /// [`TooOld`].
    pub fn check_release(&self) -> Result<(), TooOld> {
        check(&format!("node `{}`", self.name.escape_debug()), &self.version)
    }
}

#[doc(hidden)]
impl v1::ClusterStatus {
    /// Applies [`check`] to the running nodes. The record of a node that is down says nothing about what is installed there now.
    ///
    /// # Errors
    /// [`TooOld`].
    pub fn check_releases(&self) -> Result<(), TooOld> {
        let running = self.nodes.iter().filter(|summary| summary.heard || summary.verdict() >= v1::Verdict::Unverified);
        running.filter_map(|summary| summary.node.as_ref()).try_for_each(v1::NodeRecord::check_release)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_release_before_the_oldest_is_refused() {
        for version in ["0.1.0", "0.1.0+1405f52", "0.2.0+92525fd-dirty", "0.3.0+dev", "0.4.9", "0.4"] {
            assert!(check("it", version).is_err_and(|error| error.to_string().contains(version)), "{version}");
        }
        for version in ["0.5.0", "0.5.0+a68cc87", "0.7.0+dex", "0.10.0", "1.0.0", "9.9", "0", "", "main"] {
            assert_eq!(check("it", version), Ok(()), "{version}");
        }
    }

    #[test]
    fn the_record_of_a_node_that_is_down_is_ignored() {
        let fleet = |heard| {
            let node = Some(v1::NodeRecord { name: "a-1".to_owned(), version: "0.4.0".to_owned(), ..Default::default() });
            v1::ClusterStatus { nodes: vec![v1::NodeSummary { node, heard, ..Default::default() }], ..Default::default() }
        };
        assert_eq!(fleet(false).check_releases(), Ok(()));
        assert!(fleet(true).check_releases().is_err_and(|error| error.to_string().starts_with("node `a-1` has release 0.4.0")));
    }
}
