//! `causeway link --manage --public-relays`: asks whether clients keep Tailscale's public relays, and stores the answer.

use clap::ValueEnum;

use super::choices::Link;
use super::publisher::Publisher;
use super::{LinkArgs, PublicRelays};
use crate::base::prompt;
use crate::publish::headscale::local::{Config, is_public_map};
use crate::publish::headscale::manager::settings::Settings;
use crate::publish::headscale::running::DEFAULT_PUBLIC_MAP;
use crate::publish::sync::PUBLIC_MAP_VARIABLE;

const QUESTION: &str = "\
Headscale will be restarted now, and whenever the map changes. A restart can withdraw subnet routes for a moment, and reset
connections through redundant subnet routers.

What should happen to Tailscale's public relays?
  fallback  Clients use your relays, and the public ones if none of yours answers.
  drop      Clients use only your relays.
  keep      Clients use whichever relay is nearest. There is no failover between your regions.
While you have only one region, choose keep: the others can end direct connections behind some NATs.
[fallback/drop/KEEP]";

pub(super) async fn choose(
    link: &Link,
    args: &LinkArgs,
    settings: &Settings,
    headscale: &Config,
) -> anyhow::Result<PublicRelays> {
    if let Some(choice) = args.public_relays {
        return Ok(choice);
    }
    if link.managed.is_some() || settings.drops_public_relays {
        return Ok(match (settings.drops_public_relays, link.publisher.get(PUBLIC_MAP_VARIABLE)) {
            (false, _) => PublicRelays::Keep,
            (true, None) => PublicRelays::Drop,
            (true, Some(_)) => PublicRelays::Fallback,
        });
    }
    if !prompt::is_interactive() || !headscale.list("derp.urls").iter().any(|url| is_public_map(url)) {
        return Ok(PublicRelays::Keep);
    }
    let mut answer = prompt::ask(QUESTION).await?;
    while !answer.is_empty() {
        match PublicRelays::from_str(&answer, true) {
            Ok(choice) => return Ok(choice),
            Err(_) => answer = prompt::ask("Type fallback, drop or keep.").await?,
        }
    }
    Ok(PublicRelays::Keep)
}

/// Stores the URL of the public DERP map if `choice` is `Fallback`, and clears it otherwise. `settings` must already list the
/// URLs that are removed from Headscale's configuration.
pub(super) fn store(choice: PublicRelays, settings: &Settings, publisher: &mut Publisher) {
    if choice == PublicRelays::Fallback {
        publisher.set(PUBLIC_MAP_VARIABLE, settings.removed_public_map().unwrap_or(DEFAULT_PUBLIC_MAP));
    } else {
        publisher.unset(PUBLIC_MAP_VARIABLE);
    }
}

/// The option that repeats the choice.
pub(super) const fn option(choice: PublicRelays) -> &'static str {
    match choice {
        PublicRelays::Keep => "--public-relays=keep",
        PublicRelays::Drop => "--public-relays=drop",
        PublicRelays::Fallback => "--public-relays=fallback",
    }
}
