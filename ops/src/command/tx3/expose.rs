//! `causeway tx3 expose`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::tx3::{Address, Caller, Event, Peer, Stream};
use causeway_proto::text::{printable, with_causes};
use serde::Serialize;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::{PLACES_MAX, failed, peer, relay_of_node};
use crate::cli::{ExposeArgs, Service};
use crate::command::interrupted;
use crate::connect::Settings;
use crate::failure::Failure;
use crate::output::{Output, milliseconds};

/// Streams at the same time; a relay allows fewer by default.
const STREAMS_MAX: usize = 1024;

/// How long a service may take to be connected to.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize)]
struct Exposed<'a> {
    address: String,
    services: BTreeMap<&'a str, &'a str>,
}

/// Serves until interrupted.
///
/// # Errors
/// [`Failure::Unreachable`] if the relay does not answer at first; later it is tried again and again.
pub(super) async fn run(args: ExposeArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let services = named(&args.services)?;
    let relay = match (args.relay, &settings.tx3_relay) {
        (Some(relay), _) => relay,
        (None, Some(text)) => {
            text.parse::<Address>().map_err(|error| Failure::Usage(format!("invalid relay `{text}`: {error}")))?
        }
        (None, None) => relay_of_node(settings, PLACES_MAX).await.map_err(unnamed_relay)?,
    };
    let names = args.services.iter().map(|service| service.name.as_str()).filter(|name| !name.is_empty());
    let mut peer = peer(&args.identity, settings)?.offer(names);
    if !args.allow.is_empty() {
        peer = peer.admit(args.allow);
    }
    let interrupted = interrupted()?;
    let serve = serve(&peer, &relay, services, &args.services[0].place, output);
    interrupted.run_until_cancelled(serve).await.unwrap_or(Ok(()))
}

async fn serve(
    peer: &Peer,
    relay: &Address,
    services: BTreeMap<String, String>,
    first: &str,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut inbound = peer.bind(relay).await.map_err(|error| failed(&error))?;
    let address = inbound.address().to_string();
    let shown = services.iter().map(|(name, place)| (name.as_str(), place.as_str())).collect();
    output.one(&Exposed { address: address.clone(), services: shown }, || address.clone())?;
    let services = Arc::new(Services { by_name: services, first: first.to_owned() });
    let (tasks, places) = (TaskTracker::new(), Arc::new(Semaphore::new(STREAMS_MAX)));
    let mut lost = false;
    loop {
        match inbound.recv().await {
            Event::Incoming(caller) => {
                let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
                    note("refused a connection: too many open streams");
                    continue;
                };
                let services = Arc::clone(&services);
                tasks.spawn(async move {
                    services.serve(caller).await;
                    drop(place);
                });
            }
            // Told once for each time, not for each attempt.
            Event::Lost { why, retry_in } if !lost => {
                let pause = milliseconds(u64::try_from(retry_in.as_millis()).unwrap_or(u64::MAX));
                note(&format!("{address} is unreachable: {}; retrying in {pause}", with_causes(&why)));
                lost = true;
            }
            Event::Regained => {
                note(&format!("{address} is reachable again"));
                lost = false;
            }
            _ => {}
        }
    }
}

struct Services {
    by_name: BTreeMap<String, String>,
    first: String,
}

impl Services {
    async fn serve(&self, caller: Caller) {
        let from = caller.origin().map_or_else(|| "somebody".to_owned(), |origin| origin.to_string());
        match caller.accept().await {
            Ok(stream) => {
                let place = stream.service().and_then(|name| self.by_name.get(name)).unwrap_or(&self.first);
                if let Err(error) = pass_on(stream, place).await {
                    note(&format!("failed to forward {from} to {place}: {error}"));
                }
            }
            Err(error) => note(&format!("refused {from}: {}", with_causes(&error))),
        }
    }
}

/// Joins a stream with a service.
async fn pass_on(mut stream: Stream, place: &str) -> std::io::Result<()> {
    let connected = timeout(SERVICE_TIMEOUT, TcpStream::connect(place)).await;
    let mut service = connected.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))?;
    service.set_nodelay(true)?;
    // However it ends, both sides know.
    drop(copy_bidirectional(&mut stream, &mut service).await);
    Ok(())
}

/// Relays and callers have their part in such texts.
fn note(text: &str) {
    crate::command::note(&printable(text));
}

/// Services by name. One may have none, and it comes first.
fn named(services: &[Service]) -> Result<BTreeMap<String, String>, Failure> {
    let mut by_name = BTreeMap::new();
    for (service, at) in services.iter().zip(0..) {
        if service.name.is_empty() && at > 0 {
            let why = format!("{}: needs a name, as in web={0}; only the first service may be unnamed", service.place);
            return Err(Failure::Usage(why));
        }
        if by_name.insert(service.name.clone(), service.place.clone()).is_some() {
            return Err(Failure::Usage(format!("two services are named {}", service.name)));
        }
    }
    Ok(by_name)
}

fn unnamed_relay(failure: Failure) -> Failure {
    match failure {
        Failure::Unreachable(why) | Failure::NotFound(why) | Failure::Usage(why) => Failure::Usage(format!(
            "specify a relay: --relay ADDRESS, as printed by `causeway tx3 relay-address` on a node ({why})"
        )),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_service_needs_no_name() {
        let named = |services: &[&str]| named(&services.iter().map(|text| text.parse().expect("a service")).collect::<Vec<_>>());
        assert_eq!(named(&["a:1", "web=a:2"]).expect("named").len(), 2);
        for wrong in [&["a:1", "a:2"][..], &["web=a:1", "a:2"], &["web=a:1", "web=a:2"]] {
            assert!(matches!(named(wrong), Err(Failure::Usage(_))), "{wrong:?}");
        }
    }
}
