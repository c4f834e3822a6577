//! Updates the `causeway link` installations on this machine after the fleet's address or Headscale's URL has changed.

use std::path::Path;

use anyhow::Context;
use causeway_proto::tunnel::ticket::{Kind, Ticket, secret_hash, token_id};
use causeway_proto::tx3::Place;
use causeway_rpc::wire::monitor::MapLink;

use super::files::{Dirs, Files};
use super::publisher::{Publisher, Route};
use super::units::Units;
use crate::base::{quote, web};
use crate::client::token::LINK_TOKEN_VARIABLE;
use crate::install::host::service::succeed;

pub(crate) struct LocalLinks {
    dirs: Dirs,
    /// The `--dir` option for `causeway link`. Empty for the system's links.
    dir_option: String,
}

impl LocalLinks {
    /// The links in `dir`, or else the system's links.
    pub(crate) fn new(dir: Option<&Path>) -> anyhow::Result<Self> {
        Ok(Self { dirs: Dirs::new(dir)?, dir_option: dir.map(|dir| format!(" --dir {}", quote::path(dir))).unwrap_or_default() })
    }

    /// Replaces the relay addresses in the stored token `id`, and returns a message for the operator. Returns `None` if no link
    /// on this machine has that token.
    pub(crate) async fn follow_fleet(&self, id: &str, relays: &[Place]) -> anyhow::Result<Option<String>> {
        let Some((files, mut publisher, old)) = self.all().find(|(.., ticket)| token_id(&secret_hash(ticket.secret())) == id)
        else {
            return Ok(None);
        };
        let fleet = old.address().digest.context("the link's token names no fleet")?;
        let ticket = Ticket::new(Kind::Link, *old.secret(), fleet, relays).context("the fleet has no DERP port")?;
        publisher.set(LINK_TOKEN_VARIABLE, ticket.expose_text());
        self.save(&files, &publisher, "the new address").await.map(Some)
    }

    /// Points this machine's links at Headscale's new URL, and returns messages for the operator. `old` and
    /// `new` both end in `/verify`.
    pub(crate) async fn follow_headscale(
        &self,
        fleet_id: &str,
        reporting: &[MapLink],
        old: &str,
        new: &str,
    ) -> anyhow::Result<Vec<String>> {
        let old = old.trim_end_matches("/verify");
        let new = new.trim_end_matches("/verify");
        // A link sends its API key only over HTTPS or to a loopback address, so it cannot use any other URL.
        if web::secure_url(new).is_none() {
            return Ok(Vec::new());
        }
        let links: Vec<_> = self.all().filter(|(.., ticket)| belongs_to(ticket, fleet_id, reporting)).collect();
        if links.is_empty() {
            let command = format!("causeway link --names {}", quote::shell(new));
            return Ok(vec![format!(
                "If a link reads the machines' names from the old URL, run `{command}` on its server; one that writes to the policy needs the URL after `--policy` too."
            )]);
        }
        let mut done = Vec::new();
        for (files, mut publisher, _) in links {
            let policy = if let Route::Policy(url) = &mut publisher.route { Some(url) } else { None };
            let mut outdated = Vec::from_iter(publisher.names.iter_mut().chain(policy));
            outdated.retain(|url| web::secure_url(url.trim_end_matches('/')) == web::secure_url(old));
            if !outdated.is_empty() {
                outdated.into_iter().for_each(|url| new.clone_into(url));
                done.push(self.save(&files, &publisher, "Headscale's new URL").await?);
            }
        }
        Ok(done)
    }

    fn all(&self) -> impl Iterator<Item = (Files, Publisher, Ticket)> {
        self.dirs.links().into_iter().filter_map(|files| {
            let publisher = Publisher::read(&files);
            let ticket = Ticket::parse(Kind::Link, publisher.get(LINK_TOKEN_VARIABLE)?).ok()?;
            Some((files, publisher, ticket))
        })
    }

    async fn save(&self, files: &Files, publisher: &Publisher, what: &str) -> anyhow::Result<String> {
        publisher.write(&files.variables)?;
        let done = format!("The link on this server now has {what}");
        let units = if self.dir_option.is_empty() { Units::of(&files.network) } else { None };
        let Some(units) = units else {
            return Ok(format!("{done}: stop it, and start it again with `causeway link{}`.", self.dir_option));
        };
        if succeed("systemctl", &["is-active", "--quiet", &units.link]).await.is_err() {
            return Ok(format!("{done}, but does not run: `systemctl start {}` starts it.", units.link));
        }
        succeed("systemctl", &["restart", &units.link]).await?;
        Ok(format!("{done}."))
    }
}

/// Whether a link's token belongs to this fleet. After a restore, a link that reports to the fleet still has the
/// previous fleet ID in its token.
fn belongs_to(ticket: &Ticket, fleet_id: &str, reporting: &[MapLink]) -> bool {
    let id = token_id(&secret_hash(ticket.secret()));
    ticket.is_of_fleet(fleet_id) || reporting.iter().any(|link| link.token == id)
}

#[cfg(test)]
mod tests {
    use causeway_proto::tunnel::ticket::SECRET_LEN;
    use causeway_proto::tx3::{CertDigest, Stack};

    use super::*;

    #[test]
    fn a_link_belongs_to_the_restored_fleet_that_it_reports_to() {
        let relay = Place::new(Stack::Relay, "relay.example.com", 443).expect("a relay");
        let ticket = Ticket::new(Kind::Link, [7; SECRET_LEN], CertDigest::of(b"lost"), &[relay]).expect("a token");
        let report = MapLink { token: token_id(&secret_hash(ticket.secret())), ..MapLink::default() };
        assert!(belongs_to(&ticket, "lost", &[]));
        assert!(belongs_to(&ticket, "restored", &[report]));
        assert!(!belongs_to(&ticket, "other", &[MapLink::default()]));
    }
}
