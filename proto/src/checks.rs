//! The catalogue of health checks behind `cluster status`, the console, the doctor, the prober and the alert rules.

mod catalogue;

use serde::{Serialize, Serializer};

use crate::id::NodeId;
pub use catalogue::Code;

/// How much a finding matters. The worst sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// Something does not work.
    Failure,
    /// It works, but needs attention.
    Warning,
    /// An operator has planned it.
    Maintenance,
}

impl Severity {
    /// Its name in JSON, gRPC and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Warning => "warning",
            Self::Maintenance => "maintenance",
        }
    }
}

/// The component that a finding concerns. A failure of any subject makes the fleet unhealthy.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A node's listener or process, or the fleet's consensus.
    Node,
    /// The connection between two running nodes.
    MeshLink,
    /// An admission source of one network.
    Admission,
}

/// What the catalogue says about a [`Code`].
#[derive(Debug, Clone, Copy)]
pub struct Entry {
    /// The code as users see it.
    pub name: &'static str,
    /// The severity of its findings, unless the evidence is weak.
    pub severity: Severity,
    /// What is wrong.
    pub cause: &'static str,
    /// What to do.
    pub remedy: &'static str,
}

impl Code {
    /// The code of that name, if this release knows it.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.entry().name == name)
    }

    /// The subject of its findings.
    #[doc(hidden)]
    #[must_use]
    pub const fn subject(self) -> Subject {
        match self {
            Self::LinkDown | Self::LeaderUnreachable => Subject::MeshLink,
            Self::AdmissionUnavailable | Self::ApprovalsWithdrawn => Subject::Admission,
            _ => Subject::Node,
        }
    }

    /// Puts the code before a message, for logs.
    #[must_use]
    pub fn tag(self, message: &str) -> String {
        format!("{}: {message}", self.entry().name)
    }

    /// Undoes [`Self::tag`]. Text without a known code gets `fallback`.
    #[must_use]
    pub fn untag(text: &str, fallback: Self) -> (Self, &str) {
        text.split_once(": ").and_then(|(name, message)| Some((Self::named(name)?, message))).unwrap_or((fallback, text))
    }

    /// A finding about the whole fleet.
    #[must_use]
    pub const fn of_fleet(self, message: String) -> Finding {
        Finding { code: self, severity: self.entry().severity, node: None, message }
    }

    /// A finding about one node.
    #[must_use]
    pub const fn of_node(self, node: NodeId, message: String) -> Finding {
        Finding { code: self, severity: self.entry().severity, node: Some(node), message }
    }
}

impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.entry().name)
    }
}

/// A health check of a fleet that does not pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Which check.
    pub code: Code,
    /// How much it matters.
    pub severity: Severity,
    /// The node concerned, unless it is the whole fleet.
    pub node: Option<NodeId>,
    /// The details, as a sentence.
    pub message: String,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_troubleshooting_page_has_every_entry() {
        let page = causeway_test_support::document("docs/operations/troubleshooting.md");
        let row = |Entry { name, severity, cause, .. }| {
            let note = if severity == Severity::Failure { String::new() } else { format!(" ({})", severity.name()) };
            format!("| `{name}`{note} | {cause} |")
        };
        let missing: Vec<_> = Code::ALL.iter().map(|code| row(code.entry())).filter(|row| !page.contains(row)).collect();
        assert!(missing.is_empty(), "missing:\n{}", missing.join("\n"));
    }

    #[test]
    fn text_of_another_release_keeps_its_words() {
        for text in ["the node is drained", "stun.listen: wrong", "code_of_tomorrow: wrong"] {
            assert_eq!(Code::untag(text, Code::NodeWarning), (Code::NodeWarning, text));
        }
    }

    proptest! {
        #[test]
        fn a_tag_comes_off_again(code in proptest::sample::select(Code::ALL), message in ".*") {
            let tagged = code.tag(&message);
            prop_assert_eq!(Code::untag(&tagged, Code::NodeWarning), (code, message.as_str()));
        }
    }
}
