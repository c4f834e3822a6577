//! Helpers shared by `causeway init` and `causeway join`.

use causeway_rpc::wire::tokens::Host;

use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::base::quote;
use crate::cli::args::{NodeArgs, Proxy};
use crate::install::config::{Config, key};
use crate::install::setup::container::Container;
use crate::install::setup::options::{Certificate, Options};
use crate::install::setup::own_port;
use crate::install::setup::proxy::PATH_PATTERN;

pub(super) fn options(host: &str, args: &NodeArgs) -> Options {
    let certificate = match (args.cert_file.clone(), args.key_file.clone()) {
        (Some(cert_file), Some(key_file)) => Certificate::Files { cert_file, key_file },
        _ if args.proxy.is_some() => Certificate::Proxy,
        _ if args.acme => Certificate::Acme,
        _ if args.self_signed => Certificate::SelfSigned,
        _ => Certificate::Automatic,
    };
    Options {
        host: host.to_owned(),
        has_dynamic_dns: args.dynamic_dns,
        port: args.port,
        own_port: args.own_port,
        region: args.region.clone(),
        region_name: args.region_name.clone(),
        region_id: args.region_id,
        name: args.name.clone(),
        certificate,
        set: args.set.clone(),
        is_confirmed: args.yes,
        is_bridged: args.container.is_some() && Host::local().is_some_and(|host| host.namespace != 0),
    }
}

/// The container that keeps the node running, if there is one and this is not a dry run.
pub(super) fn container(args: &NodeArgs) -> Result<Option<&Container>, Failure> {
    if let (Some(file), None) = (&args.link_token_file, &args.container) {
        let file = quote::path(file);
        return Err(Failure::Usage(format!("--link-token-file is for a container's command: run `causeway token link >{file}`")));
    }
    Ok(args.container.as_ref().filter(|_| !args.dry_run))
}

pub(super) fn print_dry_run(config: &str, output: &mut Output<'_>) -> Result<(), Failure> {
    output.one(&serde_json::json!({ "dry_run": true, "config": config }), || quote::toml(config))?;
    note("this was a dry run, so nothing has changed");
    Ok(())
}

/// Prints the block to add to the configuration of the reverse proxy, and advice on `--own-port`, the port at which clients can
/// bypass that proxy.
pub(super) fn print_proxy_block(proxy: Option<Proxy>, host: &str, config: &Config) {
    match own_port::of(config) {
        Some(port) => note(&format!(
            "open {port}/tcp in any firewall. Clients use only the proxy until another node of the fleet has reached that port"
        )),
        None if proxy.is_some() => note(&format!("{} To get one, add --own-port 8443.", own_port::REASON)),
        None => {}
    }
    let upstream = match config.get(key::DERP_PLAIN_HTTP_LISTEN) {
        Some(address) if address.ip().is_unspecified() => format!("RELAY:{}", address.port()),
        address => address.map(|address| address.to_string()).unwrap_or_default(),
    };
    if proxy.is_some() && upstream.starts_with("RELAY") {
        note("below, replace RELAY with the name under which the proxy reaches the relay, such as that of its container");
    }
    // Put a container's name in a variable. nginx resolves a literal name only once, and does not start if that fails.
    let target = if upstream.starts_with("RELAY") {
        format!(
            "resolver 127.0.0.11 valid=5s;  # Docker's DNS\n        set $causeway {upstream};\n        proxy_pass http://$causeway;"
        )
    } else {
        format!("proxy_pass http://{upstream};")
    };
    match proxy {
        None => {}
        Some(Proxy::Caddy) => note(&format!(
            "add this at the top of the site block for {host}, and reload Caddy:

    @causeway path_regexp {PATH_PATTERN}
    handle @causeway {{
        reverse_proxy {upstream}
    }}
"
        )),
        Some(Proxy::Nginx) => note(&format!(
            "add this to the HTTPS server block for {host}, and reload nginx:

    location ~ {PATH_PATTERN} {{
        {target}
        proxy_http_version 1.1;
        proxy_set_header Host $host;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection $http_connection;
        proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    }}

Each client takes two of nginx's connections, and its other sites fail when those run out. In nginx.conf, set
`worker_connections 16384;` in the events block, and `worker_rlimit_nofile 32768;` above that block.
"
        )),
    }
}
