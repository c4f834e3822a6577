//! The self-signed certificate. It is generated once, stored in a file, and replaced as rarely as possible, because clients pin
//! it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use causeway_secret_file::input;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::files::{self, Files};
use super::leaf::{Leaf, Validity};
use super::{CertificateError, Pair, generate};

const FIELD: &str = "tls.self_signed";

/// The error text for a damaged file. The file is not replaced automatically, because clients may have pinned its certificate.
const DAMAGED: &str = "a PEM certificate and its private key: restore the file from a backup, or remove it to generate a new \
                       certificate with a new pin";

/// A certificate with less validity left than this is regenerated at start. This affects only certificates that earlier releases
/// generated, because new ones never expire.
pub(super) const LEFT_MIN: Duration = Duration::from_secs(90 * 24 * 3600);

/// The start of 2026. An earlier time means that the clock is not set yet, as during boot on a machine without a clock battery.
const CLOCK_MIN: Duration = Duration::from_secs(1_767_225_600);

/// Loads the certificate in `file`. Generates a new one if it is missing, does not cover the host name or expires soon. A
/// replaced file is kept with the extension `.old`.
pub(super) fn kept(file: &Path, names: &[String], now: SystemTime) -> Result<Pair, CertificateError> {
    if let Some(pair) = stored(file)? {
        if Leaf::of(&pair.chain).is_some_and(|leaf| covers_host(&leaf.names(), names) && lasts(&leaf.validity, now)) {
            return Ok(pair);
        }
        let aside = file.with_added_extension("old");
        tracing::warn!(
            file = %file.display(), old = %aside.display(),
            "replacing the self-signed certificate because it lacks the host name or its validity is too short; its pin changes"
        );
        let old = input::read_string(file);
        let old = old.map_err(|source| CertificateError::Read { field: FIELD, path: file.to_owned(), source })?;
        files::write_private(FIELD, &aside, &old)?;
    }
    let minted = generate::self_signed(names)?;
    files::write_private(FIELD, file, &minted.to_pem())?;
    Ok(minted.into_pair())
}

/// Whether the `covered` names include the host name, which is the first of `names`. Clients verify no other name.
fn covers_host(covered: &BTreeSet<String>, names: &[String]) -> bool {
    names.first().is_some_and(|host| covered.contains(&host.parse::<IpAddr>().map_or_else(|_| host.clone(), |ip| ip.to_string())))
}

/// Checks that a node with these names would keep the certificate in `pem`.
pub(crate) fn check_names(pem: &[u8], names: &[String]) -> Result<(), String> {
    let chain = Vec::from_iter(CertificateDer::from_pem_slice(pem));
    let found = Leaf::of(&chain).map(|leaf| leaf.names()).unwrap_or_default();
    if covers_host(&found, names) {
        return Ok(());
    }
    Err(format!(
        "the certificate is for {}, but the node's [advertise] has {}",
        Vec::from_iter(found).join(", "),
        names.join(", ")
    ))
}

/// Checks that an existing `file` can be loaded.
pub(crate) fn check(file: &Path) -> Result<(), CertificateError> {
    stored(file).map(drop)
}

/// The certificate in `file`, or `None` if none has been generated yet. Writes nothing.
fn stored(file: &Path) -> Result<Option<Pair>, CertificateError> {
    if !file.exists() {
        return Ok(None);
    }
    match Files::of_ours(FIELD, file.to_owned()).load() {
        Err(CertificateError::Content { field, path, .. }) => Err(CertificateError::Content { field, path, wanted: DAMAGED }),
        loaded => loaded.map(Some),
    }
}

/// Whether the certificate is valid and stays so for [`LEFT_MIN`]. An unset clock does not make it invalid.
fn lasts(validity: &Validity, now: SystemTime) -> bool {
    let clock_min = SystemTime::UNIX_EPOCH + CLOCK_MIN;
    validity.not_after > now.max(clock_min) + LEFT_MIN && (now < clock_min || validity.not_before <= now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dates_that_are_wrong_by_any_clock_cost_a_certificate() {
        let day = |day: u64| SystemTime::UNIX_EPOCH + CLOCK_MIN + Duration::from_secs(day * 24 * 3600);
        let of = |not_before, not_after| Validity { not_before, not_after };
        let booting = SystemTime::UNIX_EPOCH + Duration::from_secs(100);
        let (made_right, made_while_booting, made_ahead) =
            (of(day(300), day(3950)), of(booting, booting + Duration::from_secs(3650 * 24 * 3600)), of(day(9000), day(12650)));
        for (what, validity, now, expected) in [
            ("in its time", made_right, day(301), true),
            ("before the clock is set", made_right, booting, true),
            ("near its end", made_right, day(3900), false),
            ("made while booting, clock not set yet", made_while_booting, booting, false),
            ("made while booting, clock set", made_while_booting, day(301), false),
            ("made by a clock that was ahead", made_ahead, day(301), false),
        ] {
            assert_eq!(lasts(&validity, now), expected, "{what}");
        }
    }
}
