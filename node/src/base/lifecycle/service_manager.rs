//! Tells systemd how far the node is, so that a unit of `Type=notify` is active while it serves. Nobody else is told.

use sd_notify::NotifyState;

/// Clients are served.
pub fn ready() {
    tell(&[NotifyState::Ready, NotifyState::Status("serving clients")]);
}

/// It is up to somebody else how long it takes until clients are served.
pub fn waiting(why: &str) {
    tell(&[NotifyState::Ready, NotifyState::Status(why)]);
}

/// The node is on its way out.
pub fn stopping() {
    tell(&[NotifyState::Stopping]);
}

fn tell(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, ?states, "failed to notify the service manager, which may stop the node as a result");
    }
}
