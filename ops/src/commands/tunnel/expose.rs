//! `causeway expose`.

use std::sync::Arc;
use std::time::Duration;

use causeway_client::tunnel::{Channel, SESSION_ALPN, SessionTable};
use causeway_client::tx3::{self, Identity, Peer};
use causeway_client::{CancellationToken, TaskTracker, turbo};
use causeway_proto::tunnel::ticket::{Kind, SECRET_LEN, Ticket};
use causeway_proto::turbo::dialect::Answer;
use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::invitation::{invited, stored};
use crate::args::ExposeServiceArgs;
use crate::commands::interrupted;
use crate::commands::target::{Target, connect_service, failed, note};
use crate::connection::Settings;
use crate::failure::Failure;
use crate::output::Output;

/// How long peers may take to learn that their sessions are closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Serialize)]
struct Exposed<'a> {
    address: &'a str,
    service: &'a str,
}

/// Serves until interrupted, or until the invitation is revoked.
pub(crate) async fn run(args: ExposeServiceArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let invitation = stored(settings)?.ok_or_else(|| {
        Failure::Usage("no invitation: run `causeway login` with one from the operator's `causeway tunnel invite`".to_owned())
    })?;
    let file = settings.own_file(args.identity.as_deref(), &identity_name(&args.service), "identity", "--identity")?;
    let identity = Identity::load_or_make(&file).map_err(|error| anyhow::Error::new(error).context("--identity"))?;
    let secret = address_secret(&identity);
    let address = Ticket::new(Kind::Address, secret, identity.digest(), invitation.address().places());
    let address = address.ok_or_else(|| Failure::Usage("the invitation lists no relay".to_owned()))?.expose_text();
    let peer = Peer::new(identity).map_err(|error| failed(&error))?.with_options(invited(&invitation)?);
    let mut target =
        Target::register_unique(peer, vec![SESSION_ALPN.to_owned()], invitation.address(), &file, args.replace).await?;

    let (interrupted, tasks, cancel) = (interrupted()?, TaskTracker::new(), CancellationToken::new());
    note(&format!("exposing {}; anyone who has this address can reach it with `causeway connect`:", args.service));
    output.one(&Exposed { address: &address, service: &args.service }, || address.clone())?;
    let sessions = SessionTable::new(secret, &tasks);
    let service = Arc::new(Service { place: args.service, sessions, tasks: tasks.clone(), cancel: cancel.clone() });
    let served = Arc::clone(&service);
    let serve = move |stream, from| Arc::clone(&served).serve(stream, from);
    let failure = interrupted.run_until_cancelled(target.serve((&tasks, &cancel), serve)).await;
    cancel.cancel();
    service.sessions.close();
    tasks.close();
    drop(timeout(CLOSE_TIMEOUT, tasks.wait()).await);
    failure.map_or(Ok(()), Err)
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

/// Relays see an address's digest, so the address also holds a secret. It comes from the private key, and so needs no file.
fn address_secret(identity: &Identity) -> [u8; SECRET_LEN] {
    let hash = Sha256::new_with_prefix("causeway address secret").chain_update(identity.expose_pem().as_bytes()).finalize();
    std::array::from_fn(|at| hash[at])
}

struct Service {
    place: String,
    sessions: SessionTable,
    tasks: TaskTracker,
    cancel: CancellationToken,
}

impl Service {
    /// Attaches a connection to its session. If that is new, serves its streams until it ends.
    async fn serve(self: Arc<Self>, stream: tx3::Stream, from: String) {
        if stream.service() != Some(SESSION_ALPN) {
            return note(&format!("refused {from}: it does not run `causeway connect`"));
        }
        let session = match self.sessions.accept(stream).await {
            Ok(Some(session)) => session,
            Ok(None) => return note(&format!("{from} has resumed its session")),
            Err(error) => return note(&format!("refused {from}: {error}")),
        };
        note(&format!("{from} has connected"));
        while let Some(stream) = session.accept().await {
            let service = Arc::clone(&self);
            self.tasks.spawn(self.cancel.clone().run_until_cancelled_owned(async move {
                if let Err(error) = service.forward(stream).await {
                    note(&format!("a connection to {} failed: {error}", service.place));
                }
            }));
        }
    }

    async fn forward(&self, mut stream: turbo::Stream) -> std::io::Result<()> {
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
