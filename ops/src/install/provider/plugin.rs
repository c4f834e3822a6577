//! Serves Terraform's plugin protocol 6 for a provider with one resource and one data source, and no settings of its own.

mod messages;
pub(crate) mod value;

use std::convert::Infallible;
use std::os::unix::process::parent_id;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use causeway_client::tx3::{Admitted, CertDigest, Identity, TlsProfile};
use data_encoding::BASE64_NOPAD;
use futures::{StreamExt, TryFutureExt};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::Value;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;

use self::messages as wire;
pub(crate) use self::value::{is_known, unknown};
use crate::base::failure::Failure;
use crate::base::output::Output;

const COOKIE: (&str, &str) = ("TF_PLUGIN_MAGIC_COOKIE", "d602bf8f470bc67ca7faa0386276bbdd4330efaf76d1a219cb4d6991ca9872b2");
/// How often to check that Terraform still runs. It ends a provider itself, unless it is killed.
const PARENT_INTERVAL: Duration = Duration::from_millis(100);
/// The stack of a call's thread, as large as that of a main thread.
const STACK_LEN: usize = 8 << 20;

/// Each call has a thread of its own, and may block. A resource that does not exist is null.
pub(crate) trait Provider: Send + Sync + 'static {
    fn data_source(&self) -> (&'static str, Vec<Attribute>);
    fn resource(&self) -> (&'static str, Vec<Attribute>);
    /// `stop` is cancelled at Ctrl-C.
    fn read_data(&self, config: &Value, stop: &CancellationToken) -> Answer;
    /// Reads the resource from a state file.
    fn load(&self, stored: Value) -> Answer;
    /// Reads a resource of another `kind` that a `moved` block turns into this one.
    fn convert(&self, kind: &str, stored: &Value) -> Answer;
    fn plan(&self, prior: Value, config: Value) -> Answer;
    fn apply(&self, prior: Value, planned: Value, config: &Value, stop: &CancellationToken) -> Answer;
}

pub(crate) struct Attribute {
    pub(crate) name: &'static str,
    /// Its type, as Terraform writes types in JSON.
    pub(crate) kind: Value,
    pub(crate) role: Role,
    /// Whether a plan hides its value.
    pub(crate) is_hidden: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Required,
    /// Required, and stored in neither a plan nor the state.
    WriteOnly,
    Computed,
}

#[derive(Default)]
pub(crate) struct Answer {
    pub(crate) value: Value,
    pub(crate) error: Option<String>,
    pub(crate) warnings: Vec<String>,
}

impl Answer {
    pub(crate) fn of(result: Result<Value, String>, warnings: Vec<String>) -> Self {
        Self { error: result.as_ref().err().cloned(), value: result.unwrap_or_default(), warnings }
    }

    fn into_wire(self) -> (Option<wire::Dynamic>, Vec<wire::Diagnostic>) {
        let diagnostic = |severity, summary: &str, detail| wire::Diagnostic { severity, summary: summary.to_owned(), detail };
        let errors = self.error.map(|error| diagnostic(wire::ERROR, "Causeway cannot go on", error));
        let warnings = Some(self.warnings.join("\n\n")).filter(|text| !text.is_empty());
        let diagnostics = errors.into_iter().chain(warnings.map(|text| diagnostic(wire::WARNING, "Causeway has warnings", text)));
        (Some(wire::Dynamic { msgpack: value::encode(&self.value) }), diagnostics.collect())
    }
}

/// Tells Terraform where to connect, and serves it until it is done.
pub(crate) async fn serve(provider: impl Provider, output: &mut Output<'_>) -> Result<(), Failure> {
    if std::env::var(COOKIE.0).as_deref() != Ok(COOKIE.1) {
        return Err(Failure::Usage("Terraform starts this command: see docs/operations/terraform.md".to_owned()));
    }
    let (acceptor, certificate) = tls(&std::env::var("PLUGIN_CLIENT_CERT").context("PLUGIN_CLIENT_CERT")?)?;
    // Not in TMPDIR, whose path may be too long for a socket.
    let dir = tempfile::Builder::new().prefix("causeway").tempdir_in("/tmp").context("failed to create a directory in /tmp")?;
    let socket = dir.path().join("plugin.sock");
    let listener = UnixListener::bind(&socket).with_context(|| socket.display().to_string())?;
    // Ctrl-C reaches this process too, but Terraform then asks it to stop, and waits for the state.
    let _ignored = signal(SignalKind::interrupt())?;
    output.raw(format!("1|6|unix|{}|grpc|{}\n", socket.display(), BASE64_NOPAD.encode(&certificate)).as_bytes())?;

    let server = Server { provider: Arc::new(provider), stop: CancellationToken::new(), done: CancellationToken::new() };
    let serving = UnixListenerStream::new(listener).for_each_concurrent(None, async |stream| {
        let Ok(stream) = async { acceptor.accept(stream?).await }.await else { return };
        let server = server.clone();
        let service = hyper::service::service_fn(move |request| server.clone().route(request));
        drop(
            hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await,
        );
    });
    let (parent, mut ticks) = (parent_id(), tokio::time::interval(PARENT_INTERVAL));
    let ended = async {
        // The tick after `Shutdown` leaves time for its response.
        while parent_id() == parent && !server.done.is_cancelled() {
            ticks.tick().await;
        }
    };
    tokio::select! { () = serving => {}, () = ended => {} }
    server.stop.cancel();
    Ok(())
}

/// An acceptor for only the client with this certificate, and its own certificate.
fn tls(client_pem: &str) -> anyhow::Result<(TlsAcceptor, Vec<u8>)> {
    let client = CertificateDer::from_pem_slice(client_pem.as_bytes()).context("PLUGIN_CLIENT_CERT")?;
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let identity = Identity::from_der(own.cert.der().to_vec(), own.signing_key.serialize_der())?;
    let config = TlsProfile::new(identity).server(Admitted::These(Arc::new([CertDigest::of(&client)].into())), &[b"h2"])?;
    Ok((TlsAcceptor::from(config), own.cert.der().to_vec()))
}

#[derive(Clone)]
struct Server {
    provider: Arc<dyn Provider>,
    stop: CancellationToken,
    done: CancellationToken,
}

impl Server {
    async fn route(self, request: http::Request<Incoming>) -> Result<http::Response<Body>, Infallible> {
        let Self { provider, stop, done } = self;
        let path = request.uri().path().to_owned();
        Ok(match path.trim_start_matches("/tfplugin6.Provider/") {
            "GetProviderSchema" => call(request, move |(): ()| Ok(schemas(&*provider))).await,
            "ValidateProviderConfig" | "ConfigureProvider" | "ValidateResourceConfig" | "ValidateDataResourceConfig" => {
                call(request, nothing(CancellationToken::new())).await
            }
            "StopProvider" => call(request, nothing(stop)).await,
            "/plugin.GRPCController/Shutdown" => call(request, nothing(done)).await,
            "ReadDataSource" => {
                call(request, move |read: wire::Read| Ok(outcome(provider.read_data(&decode(read.value)?, &stop)))).await
            }
            // The data source has read the servers.
            "ReadResource" => {
                call(request, |read: wire::Read| Ok(wire::Outcome { value: read.value, diagnostics: Vec::new() })).await
            }
            "UpgradeResourceState" => {
                call(request, move |load: wire::Upgrade| Ok(outcome(provider.load(stored(load.state)?)))).await
            }
            "MoveResourceState" => {
                call(request, move |moved: wire::Move| Ok(outcome(provider.convert(&moved.kind, &stored(moved.state)?)))).await
            }
            "PlanResourceChange" => {
                let plan = move |change: wire::Change| {
                    let (value, diagnostics) = provider.plan(decode(change.prior)?, decode(change.config)?).into_wire();
                    Ok(wire::Planned { value, diagnostics })
                };
                call(request, plan).await
            }
            "ApplyResourceChange" => {
                let apply = move |wire::Change { prior, planned, config }| {
                    let (value, diagnostics) =
                        provider.apply(decode(prior)?, decode(planned)?, &decode(config)?, &stop).into_wire();
                    Ok(wire::Applied { value, diagnostics })
                };
                call(request, apply).await
            }
            _ => Status::unimplemented(path).into_http(),
        })
    }
}

/// Answers one gRPC call with `handler`, on a thread of its own.
async fn call<Q, A>(
    request: http::Request<Incoming>,
    handler: impl FnOnce(Q) -> Result<A, Status> + Clone + Send + 'static,
) -> http::Response<Body>
where
    Q: prost::Message + Default + 'static,
    A: prost::Message + 'static,
{
    let service = tower::service_fn(move |request: tonic::Request<Q>| {
        let (handler, (sender, answer)) = (handler.clone(), tokio::sync::oneshot::channel());
        let thread = std::thread::Builder::new().stack_size(STACK_LEN);
        drop(thread.spawn(move || sender.send(handler(request.into_inner()).map(tonic::Response::new)).is_ok()));
        answer.unwrap_or_else(|_| Err(Status::internal("the call has ended without an answer")))
    });
    tonic::server::Grpc::new(tonic_prost::ProstCodec::default()).unary(service, request).await
}

/// A handler that only cancels `token`.
fn nothing(token: CancellationToken) -> impl FnOnce(()) -> Result<(), Status> + Clone {
    move |()| {
        token.cancel();
        Ok(())
    }
}

fn outcome(answer: Answer) -> wire::Outcome {
    let (value, diagnostics) = answer.into_wire();
    wire::Outcome { value, diagnostics }
}

fn decode(dynamic: Option<wire::Dynamic>) -> Result<Value, Status> {
    dynamic.map_or(Ok(Value::Null), |dynamic| {
        value::decode(&dynamic.msgpack).map_err(|error| Status::invalid_argument(error.to_string()))
    })
}

fn stored(state: Option<wire::Stored>) -> Result<Value, Status> {
    serde_json::from_slice(&state.unwrap_or_default().json).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn schemas(provider: &dyn Provider) -> wire::Schemas {
    let attribute = |Attribute { name, kind, role, is_hidden }| wire::Attribute {
        name: name.to_owned(),
        kind: Bytes::from(kind.to_string()),
        required: role != Role::Computed,
        computed: role == Role::Computed,
        sensitive: is_hidden,
        write_only: role == Role::WriteOnly,
    };
    let schema = |attributes: Vec<Attribute>| wire::Schema {
        block: Some(wire::Block { attributes: attributes.into_iter().map(attribute).collect() }),
    };
    let named = |(name, attributes): (&str, _)| [(name.to_owned(), schema(attributes))].into();
    wire::Schemas {
        provider: Some(schema(Vec::new())),
        resources: named(provider.resource()),
        data_sources: named(provider.data_source()),
        capabilities: Some(wire::Capabilities { plan_destroy: true, schema_optional: true, move_state: true }),
    }
}
