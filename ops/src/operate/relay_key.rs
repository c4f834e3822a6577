//! Replaces and removes the keys that the relays share, together with the invitations that pin them.

use causeway_proto::tx3::CertDigest;
use causeway_rpc::v1::ChangeTx3CertificatesRequest;
use causeway_rpc::wire::tunnels::tunnel_change::Action;

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::prompt::{confirm, is_interactive};
use crate::client::api::Operator;

/// Returns the digests of the keys, oldest first, after adding one if `add` is set.
pub(crate) async fn list(operator: &mut Operator, add: bool) -> Result<Vec<String>, Failure> {
    Ok(operator.change_tx3_certificates(ChangeTx3CertificatesRequest { add, ..Default::default() }).await?.into_inner().digests)
}

/// Removes one key, and revokes its invitations.
pub(crate) async fn remove(operator: &mut Operator, key: CertDigest) -> Result<(), Failure> {
    // Ignore an error here: if the node is unreachable the removal below fails too.
    let terms = operator.tunnels(false).await.unwrap_or_default().terms.into_iter();
    let ended: Vec<_> = terms.filter(|(_, terms)| terms.relay_digest == key.to_string()).map(|(name, _)| name).collect();
    announce(&ended);
    end(operator, [key], ended).await
}

/// Replaces all keys by a new one, and revokes all invitations.
pub(crate) async fn rotate(operator: &mut Operator, is_confirmed: bool) -> Result<(), Failure> {
    let (keys, ended) = (list(operator, false).await?, operator.tunnels(false).await?.invitations);
    if keys.is_empty() {
        let why = "the fleet has no shared relay key: either tunnels were never enabled, or this is a standalone node, where you \
                   revoke the invitations, delete `tx3.pem` in its data directory (or `tx3.identity_file`) and restart it";
        return Err(Failure::NotFound(why.to_owned()));
    }
    announce(&ended);
    if !(is_confirmed || is_interactive() && confirm("Replace the relay key?").await?) {
        return Err(Failure::Usage("nothing was changed: pass --yes to replace the relay key".to_owned()));
    }
    list(operator, true).await?;
    end(operator, keys.iter().filter_map(|key| key.parse().ok()), ended).await
}

fn announce(ended: &[String]) {
    if !ended.is_empty() {
        note(&format!("this ends these invitations and their tunnels: {}", ended.join(", ")));
    }
}

async fn end(
    operator: &mut Operator,
    keys: impl IntoIterator<Item = CertDigest>,
    invitations: Vec<String>,
) -> Result<(), Failure> {
    for key in keys {
        let remove = key.as_bytes().to_vec().into();
        operator.change_tx3_certificates(ChangeTx3CertificatesRequest { remove, ..Default::default() }).await?;
    }
    // Revoke the invitations too, because every node that had the key has also seen their secrets.
    for name in invitations {
        operator.change_tunnels(Action::Revoke(name)).await?;
    }
    Ok(())
}
