//! Whether the DERP door takes connections while the node runs. One that cannot serve must refuse them: stock clients go on to the next node
//! of a region only then.

use std::time::Duration;

use tokio::sync::watch;

/// A directory that asks while the door is still closed comes again.
const OPENING_TIME_MAX: Duration = Duration::from_secs(5);

/// Who wants the door open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wanted {
    /// Clients can use this node.
    by_clients: bool,
    /// An ACME directory is about to ask there for a proof (RFC 8737), even before the first certificate.
    by_directory: bool,
}

/// What a listener obeys.
#[derive(Debug)]
pub struct Gate {
    wanted: watch::Sender<Wanted>,
    /// What the listener does.
    listens: watch::Sender<bool>,
}

impl Default for Gate {
    /// Open.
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
    /// Opens it to clients, or refuses them.
    pub fn set_for_clients(&self, open: bool) {
        self.set(|wanted| wanted.by_clients = open);
    }

    /// Opens it to an ACME directory, or no longer.
    pub fn set_for_directory(&self, open: bool) {
        self.set(|wanted| wanted.by_directory = open);
    }

    fn set(&self, change: impl FnOnce(&mut Wanted)) {
        self.wanted.send_if_modified(|wanted| {
            let before = *wanted;
            change(wanted);
            *wanted != before
        });
    }

    /// Waits until the door is as wanted, for a few seconds at most.
    pub async fn settled(&self) {
        let open = self.wanted.borrow().is_open();
        // It fails only if the listener is gone, and then nobody waits for anything.
        drop(tokio::time::timeout(OPENING_TIME_MAX, self.listens.subscribe().wait_for(|listens| *listens == open)).await);
    }

    /// Waits until the door shall be open, or closed.
    pub(super) async fn until(&self, open: bool) {
        // The sender lives as long as this.
        drop(self.wanted.subscribe().wait_for(|wanted| wanted.is_open() == open).await);
    }

    /// Whether clients can use this node.
    #[must_use]
    pub fn is_for_clients(&self) -> bool {
        self.wanted.borrow().by_clients
    }

    /// Whether connections are taken now, whoever they are for.
    #[must_use]
    pub fn is_listening(&self) -> bool {
        *self.listens.borrow()
    }

    /// The listener says what it does.
    pub(super) fn listens(&self, listens: bool) {
        self.listens.send_replace(listens);
    }
}
