//! Implements the `ChangeWebhook` RPC.

use std::sync::Arc;

use causeway_control::Secret;
use causeway_rpc::v1;
use tonic::Status;

use super::server::Caller;
use super::{OperatorParts, audit};
use crate::admin::monitor::{Webhook, WebhookUrl};

const RECORD: &str = "url";

pub(super) async fn change(
    parts: &OperatorParts,
    caller: &Caller,
    request: v1::ChangeWebhookRequest,
) -> Result<v1::Webhook, Status> {
    let (webhook, signed) = (parts.handle::<Arc<Webhook>>()?, request.signed.as_ref());
    let url = match request.url {
        None => webhook.url(),
        Some(text) if text.is_empty() => {
            audit::record(caller, "change_webhook", "removed", webhook.stored.delete(RECORD, signed).await)?;
            None
        }
        Some(text) => {
            let url: WebhookUrl = text.parse().map_err(|why| Status::invalid_argument(format!("invalid webhook URL: {why}")))?;
            let stored = webhook.stored.store(&Secret { name: RECORD.to_owned(), value: text.into_bytes().into() }, signed).await;
            audit::record(caller, "change_webhook", &format!("host={}", url.host()), stored)?;
            Some(url)
        }
    };
    if request.test {
        let url = url.as_ref().ok_or_else(|| Status::not_found("the fleet has no webhook: set one with --url-file"))?;
        let undelivered = |why| format!("the webhook at {} is set, but the test message was not delivered: {why}", url.host());
        webhook.test(url).await.map_err(undelivered).map_err(Status::failed_precondition)?;
    }
    Ok(v1::Webhook { host: url.map(|url| url.host().to_owned()).unwrap_or_default() })
}
