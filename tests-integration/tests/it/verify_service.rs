//! A service for `verify_url` whose answers a test controls.

use std::sync::{Arc, Mutex};

use axum::http::{StatusCode, Uri};
use causeway_proto::key::NodePublic;
use serde_json::json;
use tokio::task::JoinSet;

/// The query of its URL. A request without it fails.
pub(crate) const TOKEN: &str = "s3cret-t0ken";

pub(crate) struct VerifyService {
    pub(crate) url: String,
    /// `None`: it is down.
    members: Arc<Mutex<Option<Vec<NodePublic>>>>,
    _server: JoinSet<std::io::Result<()>>,
}

impl VerifyService {
    pub(crate) async fn start(members: Vec<NodePublic>) -> anyhow::Result<Self> {
        Self::start_beside(axum::Router::new(), members).await
    }

    /// It also serves a control server's key.
    pub(crate) async fn start_as_headscale(members: Vec<NodePublic>) -> anyhow::Result<Self> {
        let key = json!({ "publicKey": format!("mkey:{}", "0a".repeat(32)) }).to_string();
        Self::start_beside(axum::Router::new().route("/key", axum::routing::get(key)), members).await
    }

    async fn start_beside(routes: axum::Router, members: Vec<NodePublic>) -> anyhow::Result<Self> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}/verify?{TOKEN}", listener.local_addr()?);
        let members = Arc::new(Mutex::new(Some(members)));
        let known = Arc::clone(&members);
        let verify = move |uri: Uri, body: String| {
            let members = known
                .lock()
                .expect("no holder panics")
                .clone()
                .filter(|_| uri.query() == Some(TOKEN))
                .ok_or(StatusCode::BAD_GATEWAY);
            std::future::ready(
                members.map(|keys| json!({ "Allow": keys.iter().any(|key| body.contains(&key.to_text())) }).to_string()),
            )
        };
        let mut server = JoinSet::new();
        server.spawn(axum::serve(listener, routes.fallback(verify)).into_future());
        Ok(Self { url, members, _server: server })
    }

    pub(crate) fn allow(&self, members: Vec<NodePublic>) {
        *self.members.lock().expect("no holder panics") = Some(members);
    }

    /// Answers every request with an error.
    pub(crate) fn fail(&self) {
        *self.members.lock().expect("no holder panics") = None;
    }
}
