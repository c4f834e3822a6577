//! The `Tokens` service: creates, lists and revokes the tokens for `causeway join` and `causeway link`. [`port`] serves their
//! holders.

mod port;
mod predecessor;
mod relays;

use std::sync::Arc;

use causeway_rpc::wire::tokens::token_change::Action;
use causeway_rpc::wire::tokens::tokens_server::{Tokens, TokensServer};
use causeway_rpc::wire::tokens::{ChangeTokensRequest, ListTokensRequest, Token, TokenList};
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status};

use super::{MESSAGE_LEN_MAX, NetworksService, OperatorParts, audit, caller_with_signer};
use crate::admin::links::Links;
use crate::admin::policy::Enforcer;
use crate::base::lifecycle::clock::wall_clock_us;
pub(crate) use port::TokenPort;

/// Asks a node that started without a mesh port to open it. Only such a node registers this handle.
#[derive(Clone)]
pub(crate) struct OpenMeshPort(pub(crate) mpsc::Sender<oneshot::Sender<anyhow::Result<()>>>);

impl OperatorParts {
    fn has_policy_for_new_nodes(&self) -> Result<bool, Status> {
        self.handle::<Arc<Enforcer>>()?.supplies_new_nodes().map_err(Status::failed_precondition)
    }

    async fn open_mesh_port(&self) -> Result<(), Status> {
        let Some(OpenMeshPort(requests)) = self.handles.get() else { return Ok(()) };
        let (reply, opened) = oneshot::channel();
        drop(requests.send(reply).await);
        let opened = opened.await.map_err(|_| Status::unavailable("the node is shutting down"))?;
        opened.map_err(|error| Status::failed_precondition(format!("failed to open the mesh port: {error:#}")))
    }
}

pub(super) struct TokensService(pub(super) Arc<OperatorParts>);

impl TokensService {
    pub(super) fn server(self) -> TokensServer<Self> {
        TokensServer::new(self).max_decoding_message_size(MESSAGE_LEN_MAX)
    }

    fn list(&self) -> Response<TokenList> {
        let tokens = self.0.admin.tokens().into_iter().map(|token| Token { secret_hash: Default::default(), ..token });
        let fetched_at_us = self.0.handles.get::<Links>().map(|links| links.fetched_at_us()).unwrap_or_default();
        Response::new(TokenList { tokens: tokens.collect(), now_us: wall_clock_us(), fetched_at_us })
    }
}

impl Tokens for TokensService {
    async fn list_tokens(&self, _: Request<ListTokensRequest>) -> Result<Response<TokenList>, Status> {
        Ok(self.list())
    }

    async fn change_tokens(&self, request: Request<ChangeTokensRequest>) -> Result<Response<TokenList>, Status> {
        let caller = caller_with_signer(&self.0, &request, request.get_ref().signed.as_ref());
        let ChangeTokensRequest { change, signed } = request.into_inner();
        let action =
            change.and_then(|change| change.action).ok_or_else(|| Status::invalid_argument("field change: must be set"))?;
        let (name, details) = match &action {
            Action::Create(token) if token.network.is_empty() && !token.uses.is_empty() => {
                let nodes: Vec<&str> = token.uses.iter().map(|used| used.node.as_str()).collect();
                ("create_join_token", format!("id={:?} uses={} for={nodes:?}", token.id, token.uses_max))
            }
            Action::Create(token) if token.network.is_empty() => {
                self.0.has_policy_for_new_nodes()?;
                ("create_join_token", format!("id={:?} uses={}", token.id, token.uses_max))
            }
            Action::Create(token) => {
                self.0.handle::<NetworksService>()?.network_for_names(&token.network)?;
                ("create_link_token", format!("id={:?} network={:?}", token.id, token.network))
            }
            Action::Revoke(id) if self.0.admin.token(id).is_some() => ("revoke_token", format!("id={id:?}")),
            Action::Revoke(_) => return Err(Status::not_found("no token has this ID: `causeway token ls` lists them")),
            Action::Redeem(_) => return Err(Status::invalid_argument("field redeem: only nodes may set it")),
        };
        audit::record(&caller, name, &details, self.0.admin.signed(signed).change_tokens(&action).await)?;
        if matches!(action, Action::Create(token) if token.network.is_empty()) {
            self.0.open_mesh_port().await?;
        }
        Ok(self.list())
    }
}
