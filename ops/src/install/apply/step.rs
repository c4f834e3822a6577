//! One step of an apply, and its line in a plan.

use std::fmt;

use super::server::Server;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    ApplyPolicy,
    /// Writes the records that later applies read.
    Record,
    /// Removes from them what is no longer declared.
    Forget,
    Adopt,
    /// See [`super::host::Host::register`].
    Register,
    Undrain,
    Start,
    Install,
    Reload,
    Restart,
    Form,
    /// Admits and evicts members, and sets the voters.
    Members,
    Rotate,
    Upgrade,
    SetMap,
    Link,
    AwaitMap,
    /// Drains and uninstalls a running node, which a successor may follow.
    Drain {
        successor: bool,
    },
    /// Uninstalls a stopped node.
    Uninstall,
    /// Removes the programs and records from a server that has no node.
    Clean,
    /// Forgets a server that does not answer.
    GiveUp,
    Unlink,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) action: Action,
    /// The node that it concerns. Empty for the whole fleet.
    pub(super) node: String,
    /// The host of the node or the link, if the step depends on it.
    pub(super) address: String,
    pub(super) detail: String,
}

pub(crate) const FORM: &str = "form a new fleet";
const DRAIN: &str = "drain and uninstall ";
const UNINSTALL: &str = "uninstall the stopped node ";
const GIVE_UP: &str = "give up ";
const LINK: &str = "link Headscale on ";
const UNLINK: &str = "unlink Headscale on ";
/// The settings that are part of a node's entry in the DERP map.
const IN_MAP: [&str; 5] = ["region.", "advertise.", "tls.", "derp.listen", "stun.listen"];

impl Step {
    pub(super) fn new(action: Action, node: &str, address: &str, detail: impl Into<String>) -> Self {
        Self { action, node: node.to_owned(), address: address.to_owned(), detail: detail.into() }
    }

    pub(super) fn of_fleet(action: Action, detail: impl Into<String>) -> Self {
        Self::new(action, "", "", detail)
    }

    pub(crate) fn giving_up(node: &str, address: &str) -> Self {
        Self::new(Action::GiveUp, node, address, "")
    }

    pub(super) fn concerns(&self, server: &Server) -> bool {
        server.name() == self.node && server.host.address() == self.address
    }

    /// Whether an apply may take this step, given the `lines` of the plan that was approved.
    pub(crate) fn is_allowed_by(&self, lines: &[String]) -> bool {
        use Action::{AwaitMap, Forget, Install, Link, Members, Record, Register, Start};
        match self.action {
            // These take nothing from a client.
            Record | Forget | Register | Start | Install | Members | AwaitMap => true,
            // A link that needs repair may have further faults by now.
            Link => lines.iter().any(|line| line.starts_with(LINK)),
            _ => lines.contains(&self.to_string()),
        }
    }

    pub(crate) fn changes_map(&self) -> bool {
        use Action::{Drain, Form, GiveUp, Install, Members, Reload, Restart, SetMap, Start, Uninstall};
        match self.action {
            Reload | Restart => self.detail.split(", ").any(|setting| IN_MAP.iter().any(|key| setting.starts_with(key))),
            action => matches!(action, Install | Start | Form | Members | SetMap | Drain { .. } | Uninstall | GiveUp),
        }
    }

    /// The node that the step with this `line` removes.
    pub(crate) fn removed_by(line: &str) -> Option<&str> {
        [DRAIN, UNINSTALL, GIVE_UP].iter().find_map(|start| line.strip_prefix(start))?.split(' ').next()
    }

    /// Whether the steps with these `lines` leave Headscale without a link.
    pub(crate) fn unlink<'a>(mut lines: impl Iterator<Item = &'a str> + Clone) -> bool {
        lines.clone().any(|line| line.starts_with(UNLINK)) && !lines.any(|line| line.starts_with(LINK))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { action, node, address, detail } = self;
        match action {
            Action::ApplyPolicy | Action::Members => f.write_str(detail),
            Action::Record => write!(f, "update Terraform's records on {detail}"),
            Action::Forget => f.write_str("remove what is gone from Terraform's records"),
            Action::Adopt => write!(f, "adopt the running node {node} on {address}"),
            Action::Register => write!(f, "{detail} {node}"),
            Action::Undrain => write!(f, "end the drain of {node}"),
            Action::Start => write!(f, "start {node}"),
            Action::Install => write!(f, "install {node} on {address}"),
            Action::Reload => write!(f, "reload {node} for {detail}"),
            Action::Restart => write!(f, "restart {node} for {detail}"),
            Action::Form => write!(f, "{FORM}, with the voters {detail}"),
            Action::Rotate => write!(f, "rotate the mesh key to {detail}, without a restart"),
            Action::Upgrade => write!(f, "upgrade and restart {node}: {detail}"),
            Action::SetMap => write!(f, "change the settings of the DERP map to {detail}"),
            Action::Link => write!(f, "{LINK}{address}{detail}"),
            Action::AwaitMap => write!(f, "wait for Headscale, which restarts for each change of the DERP map"),
            Action::Drain { .. } => write!(f, "{DRAIN}{node} on {address}"),
            Action::Uninstall => write!(f, "{UNINSTALL}{node} on {address}"),
            Action::Clean => write!(f, "remove from {address} what was prepared for {node}"),
            Action::GiveUp => write!(f, "{GIVE_UP}{node} on {address}, where nothing is uninstalled"),
            Action::Unlink => write!(f, "{UNLINK}{address}, which restarts it"),
        }
    }
}
