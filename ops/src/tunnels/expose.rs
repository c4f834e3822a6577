//! Implements `causeway expose`: makes a local TCP service reachable through the fleet's relays, and manages its guests.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use causeway_client::session::{CLOSE_TIMEOUT, SIDE_ALPN};
use causeway_client::tunnel::{Accepted, Channel, Host, SESSION_ALPN};
use causeway_client::tx3::{self, Identity, Peer};
use causeway_client::{CancellationToken, TaskTracker, turbo};
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use causeway_proto::turbo::dialect::Answer;
use clap::Args;
use futures::FutureExt;
use serde::Serialize;
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use super::fleets::{Fleets, not_logged_in};
use super::guests::{DEFAULT, Guest, Guests};
use super::invitation::check;
use super::service_login::ServiceLogin;
use super::status::{Credential, guest_table};
use super::target::{Target, connect_service, failed};
use super::tx3::options::{self, REPLACE_HELP};
use crate::base::failure::Failure;
use crate::base::output::{News, Output, note};
use crate::base::quote;
use crate::base::signals::interrupted;
use crate::base::values::parse_lifetime;
use crate::client::connection::Settings;

/// How often the guest files are reloaded. A removed guest's open connections are closed within this time.
const GUESTS_INTERVAL: Duration = Duration::from_secs(1);

/// How long `--add-guest` waits for the current relays.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// Replaces `REFRESH_TIMEOUT` when a rejected invitation would move the service to another fleet. A rejection counts only once it
/// has persisted, because one node's state may lag.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of `causeway expose`.
#[derive(Debug, Args)]
pub(crate) struct ExposeServiceArgs {
    /// Service to expose, such as 22 or printer.local:631.
    #[arg(value_name = "[HOST:]PORT", value_parser = parse_service)]
    pub(crate) service: String,
    /// Key that determines the address; created with mode 0600 if missing [default: one for each service, in
    /// ~/.config/causeway/services].
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Option<PathBuf>,
    /// Use this fleet from `causeway login --list` [default: the one that the service used last, else the default one].
    #[arg(long, value_name = "FLEET")]
    pub(crate) fleet: Option<String>,
    #[arg(long, help = REPLACE_HELP, group = "action")]
    pub(crate) replace: bool,
    /// Print an address for one guest, and exit. A running `expose` admits it at once.
    #[arg(long, value_name = "NAME", value_parser = parse_guest, group = "action")]
    pub(crate) add_guest: Option<String>,
    /// End that guest's access after this time, such as 8h [default: never].
    #[arg(long, value_name = "TIME", value_parser = parse_lifetime, requires = "add_guest")]
    pub(crate) expires: Option<Duration>,
    /// End a guest's access and connections, and exit. The guest `default` has the address that `expose` prints.
    #[arg(long, value_name = "NAME", value_parser = parse_guest, group = "action")]
    pub(crate) remove_guest: Option<String>,
    /// List the guests, and exit.
    #[arg(long, group = "action")]
    pub(crate) guests: bool,
}

/// Validates a guest's name. It becomes a file name, also on file systems that ignore case.
fn parse_guest(name: &str) -> Result<String, &'static str> {
    let is_valid = name.len() < 64
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._@-".contains(c));
    is_valid.then(|| name.to_ascii_lowercase()).ok_or("expected a letter or digit, and up to 62 more or `.`, `_`, `@` and `-`")
}

fn parse_service(text: &str) -> Result<String, String> {
    let place = if text.contains(':') { text.to_owned() } else { format!("localhost:{text}") };
    let service =
        place.parse::<options::Service>().ok().filter(|service| service.name.is_empty() && !text.contains(['/', '@', ' ']));
    service.map(|service| service.place).ok_or_else(|| "expected PORT or HOST:PORT, such as 22 or 127.0.0.1:8080".to_owned())
}

#[derive(Serialize)]
struct Exposed<'a> {
    /// Empty if the default guest was removed.
    address: &'a str,
    service: &'a str,
}

/// Serves until interrupted or until the invitation ends, or else manages the guests.
pub(crate) async fn run(args: ExposeServiceArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let only_lists = args.guests || args.remove_guest.is_some();
    let fleets = if only_lists { Fleets::default() } else { Fleets::load(settings)? };
    if !only_lists && fleets.all().is_empty() {
        return Err(not_logged_in());
    }
    let file = settings.own_file(args.identity.as_deref(), &identity_name(&args.service), "identity", "--identity")?;
    if only_lists && !file.exists() {
        return Err(Failure::NotFound(format!("{} was never exposed: its key {} does not exist", args.service, file.display())));
    }
    let identity = Identity::load_or_make(&file).map_err(|error| anyhow::Error::new(error).context("--identity"))?;
    let guests = Guests::of(&identity, &file);
    if only_lists {
        args.remove_guest.map_or(Ok(()), |name| guests.remove(&name))?;
        let view = |(name, guest): (_, Guest)| Credential {
            name,
            expires_at_us: guest.expires_at_us,
            expired: guest.valid_secret().is_none(),
        };
        return Ok(output.list(&guests.list()?.into_iter().map(view).collect::<Vec<_>>(), guest_table)?);
    }
    let digest = identity.digest();
    let mut login = ServiceLogin::choose(&fleets, args.fleet.as_deref(), digest, &file, settings)?;
    let mut print_address = |secret: Option<_>, relays: &tx3::Relays| {
        let ticket = secret.and_then(|secret| Ticket::new(Kind::Address, secret, digest, &relays.to_publish()));
        let address = ticket.map(|ticket| ticket.expose_text()).unwrap_or_default();
        let printed = output.one(&Exposed { address: &address, service: &args.service }, || address.clone());
        printed.map_err(|error| Failure::from(error).even_if_output_is_closed())
    };
    if let Some(name) = &args.add_guest {
        // If no relay answers in time, the printed address names the cached relays.
        let wait = if login.may_yield() { REJECTION_TIMEOUT } else { REFRESH_TIMEOUT };
        if let Ok(Err(failure)) = timeout(wait, check(&login.fleet.invitation, &login.relays)).await {
            login.yield_to_default(&failure);
        }
        let secret = guests.add(name, args.expires)?;
        let mut flag = args.identity.as_ref().map(|file| format!(" --identity {}", quote::path(file))).unwrap_or_default();
        match &args.fleet {
            // Do not store the choice: the service moves to that fleet only when it is run with `--fleet`.
            Some(fleet) => flag = format!("{flag} --fleet {}", quote::shell(fleet)),
            None => login.remember(),
        }
        note(&format!(
            "give this address to {name}; it works while `causeway expose {}{flag}` runs:",
            quote::shell(&args.service)
        ));
        return print_address(Some(secret), &login.relays);
    }

    let peer = Peer::new(identity).map_err(|error| failed(&error))?;
    let interrupted = interrupted()?;
    let registering = Box::pin(register(peer, &mut login, &file, args.replace));
    let Some(target) = interrupted.run_until_cancelled(registering).await.transpose()? else { return Ok(()) };
    login.remember();
    let secret = guests.list()?.get(DEFAULT).and_then(Guest::valid_secret);
    let who = secret.map_or(
        "only guests from --add-guest can reach it",
        |_| "anyone who has this address can reach it with `causeway connect`:",
    );
    note(&format!("exposing {}; {who}", args.service));
    print_address(secret, &login.relays)?;
    serve(target, login, args.service, guests, &interrupted).await
}

/// Registers at a relay, retrying until one accepts. Starts over if the user logs in to the service's fleet again.
async fn register(peer: Peer, login: &mut ServiceLogin<'_>, file: &Path, replace: bool) -> Result<Target, Failure> {
    loop {
        let (options, relay) = login.registration()?;
        let protocols = [SESSION_ALPN, SIDE_ALPN].map(str::to_owned).into();
        let registering = Target::register_unique(peer.clone().with_options(options), protocols, &relay, file, replace, true);
        match login.until_renewed(registering).await {
            Ok(Some(target)) => return Ok(target),
            Err(failure) if !login.yield_to_default(&failure) => return Err(failure),
            Ok(None) | Err(_) => {}
        }
    }
}

async fn serve(
    mut target: Target,
    mut login: ServiceLogin<'_>,
    place: String,
    guests: Guests,
    interrupted: &CancellationToken,
) -> Result<(), Failure> {
    let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
    let host = Host::new(target.peer().clone(), note, &tasks);
    let service =
        Arc::new(Service { place, host, guests, problem: Mutex::default(), tasks: tasks.clone(), cancel: cancel.clone() });
    let follow_guests = async {
        loop {
            service.load_guests();
            sleep(GUESTS_INTERVAL).await;
        }
    };
    let failure = tokio::select! {
        () = interrupted.cancelled() => None,
        ended = Box::pin(follow_logins(&mut target, &mut login, &service)) => ended.err(),
        never = follow_guests => never,
    };
    drop(target);
    let why = failure.as_ref().map_or_else(|| "was stopped".to_owned(), |failure| format!("has ended: {failure}"));
    service.host.close(&format!("`causeway expose` {why}")).await;
    cancel.cancel();
    tasks.close();
    drop(timeout(CLOSE_TIMEOUT, tasks.wait()).await);
    failure.map_or(Ok(()), Err)
}

/// Serves connections, and registers again with the new invitation whenever the user logs in to the service's fleet again.
async fn follow_logins(target: &mut Target, login: &mut ServiceLogin<'_>, service: &Arc<Service>) -> Result<Infallible, Failure> {
    loop {
        let served = Arc::clone(service);
        let serving =
            target.serve((&service.tasks, &service.cancel), move |stream, from| Arc::clone(&served).serve(stream, from));
        login.until_renewed(serving.map(Err::<Infallible, _>)).await?;
        loop {
            let (options, relay) = login.registration()?;
            if login.until_renewed(target.register_again(options, &relay)).await?.is_some() {
                break;
            }
        }
        service.host.set_peer(target.peer().clone());
        login.remember();
        note("now using the invitation of your new login");
    }
}

/// Each service has an identity of its own, so that one address never leads to another service.
fn identity_name(service: &str) -> String {
    let escape = |c: char| match c {
        ':' => "_".to_owned(),
        c if c.is_ascii_alphanumeric() || c == '.' || c == '-' => c.to_ascii_lowercase().into(),
        c => format!("%{:x}", u32::from(c)),
    };
    format!("services/{}.pem", service.chars().map(escape).collect::<String>())
}

struct Service {
    place: String,
    host: Host,
    guests: Guests,
    /// The last reported error from reading the guest files. Its lock also keeps an older guest list from replacing a newer one.
    problem: Mutex<News>,
    tasks: TaskTracker,
    cancel: CancellationToken,
}

impl Service {
    fn load_guests(&self) {
        let mut problem = self.problem.lock().unwrap_or_else(PoisonError::into_inner);
        match self.guests.list() {
            Ok(guests) => {
                self.host.set_guests(guests.into_iter().filter_map(|(name, guest)| Some((name, guest.valid_secret()?))).collect())
            }
            Err(error) => drop(problem.tell(format!("keeping the last known guests: {error:#}"))),
        }
    }

    async fn serve(self: Arc<Self>, stream: tx3::Stream, from: String) {
        self.load_guests();
        match stream.service() {
            Some(SESSION_ALPN) => match self.host.accept(stream).await {
                Ok(Accepted { guest, streams: Some(streams) }) => {
                    note(&format!("{from} has connected as the guest {guest}"));
                    self.serve_streams(streams).await;
                }
                Ok(_) => note(&format!("{from} has resumed its session")),
                Err(error) => note(&format!("refused {from}: {error}")),
            },
            Some(SIDE_ALPN) => {
                if let Some(reason) = self.host.serve_side(stream).await {
                    note(&format!("{from} has disconnected: {reason}"));
                }
            }
            _ => note(&format!("refused {from}: it does not run `causeway connect`")),
        }
    }

    async fn serve_streams(self: Arc<Self>, streams: turbo::Session) {
        while let Some(stream) = streams.accept().await {
            let (service, tunnel) = (Arc::clone(&self), streams.carriers());
            self.tasks.spawn(self.cancel.clone().run_until_cancelled_owned(async move {
                // Why a tunnel was closed is reported once, not for each stream.
                if let Err(error) = service.forward(stream).await
                    && tunnel.end() != Some(turbo::SessionEnd::Closed)
                {
                    note(&format!("a connection to {} failed: {error}", service.place));
                }
            }));
        }
    }

    async fn forward(&self, mut stream: turbo::Stream) -> io::Result<()> {
        let connected = connect_service(&self.place).await;
        stream.write_u8(if connected.is_ok() { Answer::Joined } else { Answer::Unreachable } as u8).await?;
        Channel::Checked(stream).forward_socket(&mut connected?).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_services_have_different_identity_files() {
        let names = ["localhost:22", "a_b:1", "a:b:1", "[::1]:22", "../x:1"].map(identity_name);
        assert_eq!(
            names.map(|name| name.replace("services/", "")),
            ["localhost_22.pem", "a%5fb_1.pem", "a_b_1.pem", "%5b__1%5d_22.pem", "..%2fx_1.pem"]
        );
    }
}
