//! Options for connecting to a fleet's relays with an invitation or a service address, and a check that an invitation works.

use std::sync::Arc;
use std::time::Duration;

use causeway_client::session::{Limits, retry};
use causeway_client::tx3::{ConnectError, Framing, Identity, Options, Peer, Relays};
use causeway_proto::tunnel::ticket::Ticket;
use causeway_proto::tx3::RefusalCode;
use zeroize::Zeroizing;

use super::target::{failed, options};
use crate::base::failure::Failure;

/// Options for a peer that reconnects by itself, and reaches `relays` on their DERP port.
pub(crate) fn resumable(relays: Arc<Relays>) -> Result<Options, Failure> {
    Ok(Options { is_resumable: true, relays: Some(relays), ..options(Framing::WebSocket)? })
}

/// As [`resumable`], for a peer that registers with `invitation`.
pub(crate) fn invited(invitation: &Ticket, relays: Arc<Relays>) -> Result<Options, Failure> {
    Ok(Options { credential: Some(Zeroizing::new(invitation.secret().to_vec())), ..resumable(relays)? })
}

/// Checks `invitation` by registering once with a temporary identity. This also updates `relays` with the fleet's nodes and the
/// invitation's expiry.
pub(super) async fn check(invitation: &Ticket, relays: &Arc<Relays>) -> Result<(), Failure> {
    let peer = Peer::new(Identity::generate().map_err(anyhow::Error::new)?).map_err(|error| failed(&error))?;
    let peer = peer.with_options(invited(invitation, Arc::clone(relays))?);
    let limits = Limits::at_first(Duration::ZERO);
    let attempt = || async {
        match peer.bind(invitation.address()).await {
            // `NETWORK_FULL` counts as success: the relay checks the invitation before the network's connection limit, which the
            // user's own service may have reached.
            Ok(_) | Err(ConnectError::Refused { code: RefusalCode::NETWORK_FULL, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    };
    retry(attempt, |error| limits.after(error)).await.map_err(|error| failed(&error))
}
