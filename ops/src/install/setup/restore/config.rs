//! The configuration of a rebuilt server: the backup's, with what the operator and the new machine change.

use anyhow::Context;

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::config::{Config, key};
use crate::install::setup::change::reach::Reach;
use crate::install::setup::change::with_arguments;
use crate::install::setup::check::apply_overrides;
use crate::install::setup::options::{Certificate, Options, PublicPorts, set_host};
use crate::install::setup::proxy::is_proxied;
use crate::install::setup::{addresses, hairpin, region_id, regions};
use crate::operate::backup::unsealed::Server;

pub(super) async fn rebuild(name: &str, server: &Server, given: &Options) -> Result<Config, Failure> {
    let mut node = given.clone();
    if node.host.is_empty() {
        let missing = || {
            Failure::Usage(
                "HOST is missing, and the backup does not record it: give the name or address that clients dial".to_owned(),
            )
        };
        node.host.clone_from(server.host().ok_or_else(missing)?);
    }
    if node.name.as_ref().is_some_and(|other| !name.is_empty() && other != name) {
        return Err(Failure::Usage("--name: a restored node keeps its name; choose one of the backup's with --node".to_owned()));
    }
    let saved = if server.config.is_empty() { generate(name, server, node.clone()).await? } else { detach(&server.config)? };
    let mut config = with_arguments(&saved, &node, "", &Reach::new(&saved, None)).await?;
    config.explain(key::STANDALONE, true, "forms the fleet; others can join it");
    if given.host.is_empty() && !Reach::new(&config, None).finds(&config).await {
        let host = &node.host;
        return Err(Failure::Usage(format!(
            "the backup's node was at {host}, which does not seem to lead to this server: point it here, or pass this server's name \
             or address as HOST. Behind a NAT, confirm it by passing {host}"
        )));
    }
    if is_proxied(&config) && !node.is_proxied() {
        note("the node ran behind a reverse proxy; if that is not set up yet, add --proxy nginx or --proxy caddy for its block");
    }
    Ok(config)
}

/// The region's code in a name such as `fra-1`.
pub(super) fn region_of(name: &str) -> Option<&str> {
    let (code, number) = name.rsplit_once('-')?;
    number.parse::<u32>().is_ok().then_some(code)
}

/// Generates a configuration as `init` would, for a backup that has none.
async fn generate(name: &str, server: &Server, mut node: Options) -> Result<Config, Failure> {
    let record = server.record.clone().unwrap_or_default();
    node.port = node.port.or_else(|| record.relay?.derp_port.try_into().ok());
    if node.certificate == Certificate::Automatic && server.pinned_host.is_some() {
        node.certificate = Certificate::SelfSigned;
    }
    let mut config = node.new_config()?;
    let code = region_of(name).map(str::to_owned).or_else(|| node.region_code()).unwrap_or_else(|| "home".to_owned());
    let region = record.region.unwrap_or_else(|| regions::region(region_id::IDS.start, &code));
    config.set(key::NAME, if name.is_empty() { node.first_name(&code) } else { name.to_owned() });
    config.set_region(&region);
    set_host(&mut config, &node.host);
    apply_overrides(&mut config, &node.set)?;
    let leads_here = async |address, config: &Config| hairpin::leads_here(address, node.is_proxied(), config).await;
    addresses::publish(&mut config, &node, leads_here).await?;
    note(&format!(
        "the backup has no configuration of this node, so it gets region ID {} and port {}; --region-id and --port set others",
        node.region_id.unwrap_or(region.id),
        PublicPorts::of(&config).derp
    ));
    Ok(config)
}

/// Removes what ties a saved configuration to its fleet and its directories.
fn detach(saved: &str) -> anyhow::Result<Config> {
    let mut config: Config = saved.parse().context("the backup's configuration is invalid")?;
    config.remove(key::DISCOVERY);
    config.remove(key::ENROLMENT);
    config.remove(key::MESH_KEY_NEXT_FILE);
    config.remove(key::OPERATOR_SOCKET);
    config.remove(key::RAFT_VOTER_ELIGIBLE);
    Ok(config)
}
