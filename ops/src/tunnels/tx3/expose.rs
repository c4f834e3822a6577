//! Implements `causeway tx3 expose`: registers at a tx3 relay, and forwards incoming connections to local TCP services.

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_client::tunnel::{Channel, Frame, FrameWriter};
use causeway_client::tx3::Stream;
use causeway_client::{CancellationToken, TaskTracker};
use causeway_proto::tunnel::CHECKED_PREFIX;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::base::signals::interrupted;
use crate::client::connection::Settings;
use crate::tunnels::target::{Target, connect_service};
use crate::tunnels::tx3::options::{ExposeArgs, Service, parse_relay_address};
use crate::tunnels::tx3::peer::{checked_name, identity_file, peer};
use crate::tunnels::tx3::relay::{PLACES_MAX, relay_of_node};

#[derive(Serialize)]
struct Exposed<'a> {
    address: String,
    services: BTreeMap<&'a str, &'a str>,
}

/// Serves until interrupted.
///
/// # Errors
/// [`Failure::Unreachable`] if the relay does not answer at the start. Later failures are retried indefinitely.
pub(crate) async fn run(args: ExposeArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    if args.allow.is_empty() && !args.anyone {
        return Err(Failure::Usage(
            "choose who may connect: --allow DIGEST for each peer, as printed there by `causeway tx3 digest`, or --anyone"
                .to_owned(),
        ));
    }
    let (services, replace) = (named(&args.services)?, args.replace);
    let relay = match (args.relay, &settings.tx3_relay) {
        (Some(relay), _) => relay,
        (None, Some(text)) => {
            parse_relay_address(text).map_err(|error| Failure::Usage(format!("invalid relay `{text}`: {error}")))?
        }
        (None, None) => relay_of_node(settings, PLACES_MAX).await.map_err(unnamed_relay)?,
    };
    let names = || services.keys().map(String::as_str).filter(|name| !name.is_empty());
    let mut peer = peer(&args.identity, settings)?.offer(names());
    if !args.anyone {
        peer = peer.admit(args.allow);
    }
    let (protocols, file) = (names().chain([""]).map(checked_name).collect(), identity_file(&args.identity, settings)?);
    let mut target = Target::register_unique(peer, protocols, &relay, &file, replace, false).await?;

    let (interrupted, tasks, cancel) = (interrupted()?, TaskTracker::new(), CancellationToken::new());
    let address = target.address().to_string();
    let shown = services.iter().map(|(name, place)| (name.as_str(), place.as_str())).collect();
    output.one(&Exposed { address: address.clone(), services: shown }, || address.clone())?;
    let services = Arc::new(Services { by_name: services, first: args.services[0].place.clone() });
    let serve = move |stream, from| Arc::clone(&services).serve(stream, from);
    let failure = interrupted.run_until_cancelled(target.serve((&tasks, &cancel), serve)).await;
    // Cancelling the tasks resets their connections to the services.
    cancel.cancel();
    tasks.close();
    tasks.wait().await;
    failure.map_or(Ok(()), Err)
}

struct Services {
    by_name: BTreeMap<String, String>,
    first: String,
}

impl Services {
    async fn serve(self: Arc<Self>, stream: Stream, from: String) {
        let requested = stream.service().unwrap_or_default();
        let (name, is_checked) = requested.strip_prefix(CHECKED_PREFIX).map_or((requested, false), |name| (name, true));
        let place = self.by_name.get(name).unwrap_or(&self.first);
        let channel = if is_checked { Channel::Checked(stream) } else { Channel::Plain(stream) };
        if let Err(error) = forward(channel, place).await {
            note(&format!("failed to forward {from} to {place}: {error}"));
        }
    }
}

async fn forward(mut channel: Channel<Stream>, place: &str) -> std::io::Result<()> {
    let mut service = match connect_service(place).await {
        Ok(service) => service,
        Err(error) => {
            channel.reset("the target is running, but its service does not answer").await;
            return Err(error);
        }
    };
    service.set_zero_linger()?;
    if let Channel::Checked(stream) = &mut channel {
        FrameWriter::new(stream).send(Frame::Data(&[])).await?;
    }
    channel.forward_socket(&mut service).await
}

/// Indexes the services by name. Only the first service may be unnamed, and gets the empty name.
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
