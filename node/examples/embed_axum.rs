//! A DERP server on a route of an axum application: `cargo run -p causeway-node --example embed_axum -- 127.0.0.1:3340`.
//!
//! It serves plain HTTP and admits every client. A public server needs TLS, and the sources of `[admission]` instead.
#![allow(clippy::print_stdout, reason = "an example")]

use std::net::SocketAddr;

use anyhow::Context;
use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::response::IntoResponse;
use axum::routing::{any, get};
use axum::serve::ListenerExt;
use causeway_node::embed::{Config, DerpHandler, Node};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

async fn derp(
    State(derp): State<DerpHandler>,
    ConnectInfo(remote): ConnectInfo<SocketAddr>,
    request: Request,
) -> impl IntoResponse {
    derp.handle(request, remote)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let listener = TcpListener::bind(std::env::args().nth(1).context("usage: embed_axum ADDRESS:PORT")?).await?;
    let address = listener.local_addr()?;
    let node = Node::start_with(Config::standalone("localhost").set("admission.open", true).external_listener(address)).await?;
    let app = Router::new().route("/", get("my application\n")).route("/derp", any(derp)).with_state(node.derp_handler());

    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    println!("listening on {address}");
    // Nagle's algorithm would delay small packets.
    let listener = listener.tap_io(|socket| drop(socket.set_nodelay(true)));
    tokio::select! {
        served = axum::serve(listener, app.into_make_service_with_connect_info::<SocketAddr>()) => served?,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    node.shutdown().await
}
