//! Opens and closes the DERP listener at run time. A node that cannot serve must refuse connections, because only then do
//! Tailscale's clients try the next node of the region.

use std::time::Duration;

use tokio::sync::watch;

/// The longest wait for the listener to open or close. An ACME server that finds it still closed retries.
const OPENING_TIME_MAX: Duration = Duration::from_secs(5);

/// The reasons to keep the listener open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wanted {
    /// Clients can use this node.
    by_clients: bool,
    /// An ACME server is about to validate a TLS-ALPN-01 challenge (RFC 8737), possibly before the first certificate.
    by_directory: bool,
}

/// Tells a listener whether to accept connections.
#[derive(Debug)]
pub(crate) struct Gate {
    wanted: watch::Sender<Wanted>,
    /// Whether the listener is actually accepting connections.
    listens: watch::Sender<bool>,
}

impl Default for Gate {
    /// An open gate.
    fn default() -> Self {
        Self { wanted: watch::Sender::new(Wanted { by_clients: true, by_directory: false }), listens: watch::Sender::new(true) }
    }
}

impl Wanted {
    const fn is_open(&self) -> bool {
        self.by_clients || self.by_directory
    }
}

impl Gate {
    /// Opens or closes the gate for clients.
    pub(crate) fn set_for_clients(&self, open: bool) {
        self.set(|wanted| wanted.by_clients = open);
    }

    /// Opens or closes the gate for an ACME server.
    pub(crate) fn set_for_directory(&self, open: bool) {
        self.set(|wanted| wanted.by_directory = open);
    }

    fn set(&self, change: impl FnOnce(&mut Wanted)) {
        self.wanted.send_if_modified(|wanted| {
            let before = *wanted;
            change(wanted);
            *wanted != before
        });
    }

    /// Waits until the listener has reached the requested state, for a few seconds at most.
    pub(crate) async fn settled(&self) {
        let open = self.wanted.borrow().is_open();
        // The wait fails only if the listener is gone, which leaves nothing to wait for.
        drop(tokio::time::timeout(OPENING_TIME_MAX, self.listens.subscribe().wait_for(|listens| *listens == open)).await);
    }

    /// Waits until the requested state is `open`.
    pub(super) async fn until(&self, open: bool) {
        // `self` owns the sender, so this cannot fail.
        drop(self.wanted.subscribe().wait_for(|wanted| wanted.is_open() == open).await);
    }

    /// Whether clients can use this node.
    #[must_use]
    pub(crate) fn is_for_clients(&self) -> bool {
        self.wanted.borrow().by_clients
    }

    /// Whether the listener is accepting connections, for clients or for an ACME server.
    #[must_use]
    pub(crate) fn is_listening(&self) -> bool {
        *self.listens.borrow()
    }

    /// Records whether the listener is accepting connections.
    pub(super) fn listens(&self, listens: bool) {
        self.listens.send_replace(listens);
    }
}
