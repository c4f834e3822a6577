//! The `DERP_*` variables of the common derper images, and the flags that those images derive from them.

use std::collections::BTreeMap;

use super::known::{VARIABLES, known_flags};

type Variables = BTreeMap<String, String>;

/// The variables that are not named after their flag. Any other flag is `DERP_` and its name, such as `DERP_HTTP_PORT`.
const NAMES: [(&str, &[&str]); 5] = [
    ("verify-client-url-fail-open", &["DERP_VERIFY_CLIENT_URL_FAIL_OPEN", "DERP_VERIFY_CLIENT_URL_FAILOPEN"]),
    ("hostname", &["DERP_DOMAIN", "DERP_HOST"]),
    ("certmode", &["DERP_CERT_MODE"]),
    ("certdir", &["DERP_CERT_DIR", "DERP_CERTS"]),
    ("a", &["DERP_ADDR"]),
];

/// Variables that must not be mapped to a flag. Images use `DERP_VERSION` for their own release, not for `-version`.
const NOT_FLAGS: [&str; 1] = ["DERP_VERSION"];

/// The variables that set `flag`, in order of precedence.
fn variables_of(flag: &str) -> impl Iterator<Item = String> {
    let special = NAMES.iter().filter(move |(name, _)| *name == flag).flat_map(|(_, variables)| *variables);
    let regular = format!("DERP_{}", flag.replace('-', "_").to_ascii_uppercase());
    special.map(|name| (*name).to_owned()).chain([regular]).filter(|name| !NOT_FLAGS.contains(&name.as_str()))
}

fn value<'a>(variables: &'a Variables, flag: &str) -> Option<&'a String> {
    variables_of(flag).find_map(|name| variables.get(&name).filter(|value| !value.is_empty()))
}

/// Whether the variables name the host.
pub(crate) fn is_configured(variables: &Variables) -> bool {
    value(variables, "hostname").is_some()
}

/// Whether these are the variables of an IP-only image, which needs no host name.
pub(crate) fn lacks_only_host(variables: &Variables) -> bool {
    !is_configured(variables) && ["DERP_ADDR", "DERP_CERTS"].iter().any(|name| variables.contains_key(*name))
}

/// Sets the unset variables to the images' defaults, because a container's command may refer to them.
pub(super) fn add_defaults(variables: &mut Variables) {
    let is_address = value(variables, "hostname").is_some_and(|host| host.parse::<std::net::IpAddr>().is_ok());
    let mode = if variables.contains_key("DERP_HOST") || (is_address && variables.contains_key("DERP_CERTS")) {
        "manual"
    } else {
        "letsencrypt"
    };
    let of_images = [("certmode", mode), ("certdir", "/app/certs")];
    let of_derper = ["a", "stun", "stun-port", "http-port", "verify-clients", "verify-client-url"];
    let of_derper = known_flags().filter(|flag| of_derper.contains(&flag.name)).map(|flag| (flag.name, flag.default));
    for (flag, default) in of_images.into_iter().chain(of_derper) {
        if value(variables, flag).is_none() {
            variables.extend(variables_of(flag).take(2).map(|name| (name, default.to_owned())));
        }
    }
}

pub(super) fn flags(variables: &Variables) -> Vec<String> {
    known_flags().filter_map(|flag| Some(format!("-{}={}", flag.name, value(variables, flag.name)?))).collect()
}

/// The `DERP_*` variables that have no effect.
pub(super) fn unknown_variables(variables: &Variables) -> impl Iterator<Item = &str> {
    let is_known = |name: &str| {
        VARIABLES.contains(&name)
            || NOT_FLAGS.contains(&name)
            || known_flags().any(|flag| variables_of(flag.name).any(|known| known == name))
    };
    variables.keys().map(String::as_str).filter(move |name| name.starts_with("DERP_") && !is_known(name))
}

/// Rewrites an error message that starts with a flag, so that it also names the `DERP_*` variable behind that flag.
pub(crate) fn with_variable(message: String) -> String {
    let flag = message.strip_prefix('-').and_then(|rest| rest.split([':', ' ', '=']).next());
    match flag.and_then(|flag| Some((flag, variables_of(flag).next()?))) {
        Some((flag, variable)) => format!("{variable} (-{flag}){}", &message[1 + flag.len()..]),
        None => message,
    }
}
