//! The server of the read-only web console: the files of `ops/web`, and a JSON API over the operator's connection to the fleet.

mod api;
mod assets;
mod cache;
mod guard;

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::get;
use tokio::net::TcpListener;

use self::guard::Token;
use crate::base::failure::Failure;
use crate::client::monitor::FleetClient;

/// A console that browsers reach on a loopback port.
pub(crate) struct Console {
    client: FleetClient,
    listener: TcpListener,
    address: SocketAddr,
    token: Token,
}

impl Console {
    /// Port 0 stands for any free one.
    pub(crate) async fn bind(client: FleetClient, address: SocketAddr) -> Result<Self, Failure> {
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("failed to listen on {address} (choose another --port, or 0 for any free one)"))?;
        let mut address = listener.local_addr().context("failed to read the console's address")?;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        Ok(Self { client, listener, address, token: Token::generate() })
    }

    /// The URL to open. The token is in its fragment, which browsers put into no request.
    pub(crate) fn url(&self) -> String {
        format!("http://{}/#token={}", self.address, self.token.as_str())
    }

    /// Serves until the future is dropped.
    pub(crate) async fn serve(self) -> Result<(), Failure> {
        let api = api::router(self.client).layer(from_fn_with_state(self.token, guard::require_token));
        let app = axum::Router::new()
            .nest("/api", api)
            .fallback_service(get(assets::serve))
            .layer(from_fn(guard::require_loopback_host))
            .layer(from_fn_with_state(guard::security_headers()?, guard::add_headers));
        Ok(axum::serve(self.listener, app).await.context("the console failed")?)
    }
}
