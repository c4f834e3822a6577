//! Reports the node's state to systemd, so that a `Type=notify` unit is active while the node serves. Other service
//! managers are not supported.

use sd_notify::NotifyState;

/// Reports that the node is serving clients.
pub(crate) fn ready() {
    send_state(&[NotifyState::Ready, NotifyState::Status("serving clients")]);
}

/// Reports that the node has started, but is waiting for an external event that may take any time.
pub(crate) fn waiting(why: &str) {
    send_state(&[NotifyState::Ready, NotifyState::Status(why)]);
}

/// Reports that the node is shutting down.
pub(crate) fn stopping() {
    send_state(&[NotifyState::Stopping]);
}

fn send_state(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, ?states, "failed to notify the service manager, which may stop the node as a result");
    }
}
