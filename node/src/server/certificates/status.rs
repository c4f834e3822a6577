//! Whether clients can verify this node's certificate. Everything that clients and operators see of it derives from this status.

use std::fmt;
use std::time::SystemTime;

use httpdate::fmt_http_date;

/// Whether clients can use the current certificate.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum CertificateStatus {
    /// Clients can verify this node, as far as it can tell.
    #[default]
    Usable,
    /// A client that connects directly cannot verify this node. However, a configured proxy may serve its own certificate, or
    /// clients may know the node by another name, which shows within seconds. The fault is reported, but clients are not refused.
    Doubtful {
        /// What is wrong.
        fault: Fault,
        /// When the fault began.
        since: SystemTime,
    },
    /// No client can verify this node. Accepting connections would only keep clients from trying other nodes.
    Unusable {
        /// What is wrong.
        fault: Fault,
        /// When the fault began.
        since: SystemTime,
    },
}

impl CertificateStatus {
    /// What is wrong and since when, if anything is.
    #[must_use]
    pub(crate) const fn fault(&self) -> Option<(&Fault, SystemTime)> {
        match self {
            Self::Usable => None,
            Self::Doubtful { fault, since } | Self::Unusable { fault, since } => Some((fault, *since)),
        }
    }

    /// Whether clients must be sent to other nodes. The node then refuses connections, stops answering STUN and leaves the DERP
    /// map.
    #[must_use]
    pub(crate) const fn must_step_aside(&self) -> bool {
        matches!(self, Self::Unusable { .. })
    }
}

/// Why clients reject a certificate. The `Display` text includes the remedy.
#[derive(Debug, Clone, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum Fault {
    /// The ACME server has not issued a certificate yet.
    Pending {
        /// Why the last order failed.
        problem: Option<String>,
    },
    /// The certificate has expired.
    Expired {
        /// When it expired.
        at: SystemTime,
        /// Why the last renewal failed.
        problem: Option<String>,
    },
    /// The certificate is not valid yet.
    NotValidYet {
        /// When it becomes valid.
        from: SystemTime,
    },
    /// The certificate does not cover the name that clients verify.
    OtherName {
        /// The name that clients verify, according to the DERP map.
        wanted: String,
        /// The names that the certificate covers.
        names: Vec<String>,
    },
    /// The certificate has only a common name, which clients no longer consider.
    CommonNameAlone {
        /// The name that clients verify, according to the DERP map.
        wanted: String,
    },
    /// The DERP map pins a different certificate.
    OtherPin {
        /// The SHA-256 of this certificate.
        digest: String,
    },
    /// The certificate's extended key usage does not allow server authentication.
    NotForServers,
    /// Clients cannot parse the certificate.
    Malformed {
        /// What is wrong.
        why: &'static str,
    },
    /// The chain lacks the intermediate certificate that leads to a trusted root.
    IssuerMissing {
        /// The issuer's name.
        issuer: String,
    },
    /// The issuer's certificate has expired or is not valid yet.
    IssuerOutOfDate {
        /// The issuer's name.
        issuer: String,
        /// When the issuer's certificate becomes valid.
        from: SystemTime,
        /// When it expires.
        to: SystemTime,
    },
    /// The chain has a signature that uses SHA-1 or an older hash.
    OutdatedSignature,
}

impl Fault {
    /// Whether the fault is permanent: the certificate has the wrong kind or the wrong names, rather than the wrong dates.
    pub(super) const fn is_permanent(&self) -> bool {
        match self {
            Self::Pending { .. } | Self::Expired { .. } | Self::NotValidYet { .. } | Self::IssuerOutOfDate { .. } => false,
            Self::OtherName { .. }
            | Self::CommonNameAlone { .. }
            | Self::OtherPin { .. }
            | Self::NotForServers
            | Self::Malformed { .. }
            | Self::IssuerMissing { .. }
            | Self::OutdatedSignature => true,
        }
    }

    /// A stable identifier, for metrics and programs.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        self.into_str()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let because = |problem: &Option<String>| problem.as_ref().map(|problem| format!(": {problem}")).unwrap_or_default();
        let date = |at: &SystemTime| fmt_http_date(*at);
        match self {
            Self::Pending { problem } => write!(f, "the ACME server has not issued a certificate yet{}", because(problem)),
            Self::Expired { at, problem } => {
                write!(f, "the DERP certificate has expired ({}) and must be renewed{}", date(at), because(problem))
            }
            Self::NotValidYet { from } => write!(
                f,
                "the DERP certificate is not valid before {}: wait until then, install a currently valid one, or correct \
                 the system clock",
                date(from)
            ),
            Self::OtherName { wanted, names } => write!(
                f,
                "the DERP certificate is for {}, but clients expect `{wanted}`: install a certificate for that name, or \
                 change advertise.host_name",
                names.join(", ")
            ),
            Self::CommonNameAlone { wanted } => write!(
                f,
                "the DERP certificate has only a common name, which clients ignore: install one with the subject \
                 alternative name `{wanted}`"
            ),
            Self::OtherPin { digest } => write!(
                f,
                "the DERP certificate does not match the pin in advertise.cert_name: install the pinned certificate, or \
                 change the pin to `sha256-raw:{digest}`"
            ),
            Self::NotForServers => f.write_str(
                "the DERP certificate is not valid for servers: install one with the extended key usage serverAuth, or \
                 with no extended key usage",
            ),
            Self::Malformed { why } => write!(f, "clients cannot parse the DERP certificate: {why}"),
            Self::IssuerMissing { issuer } => write!(
                f,
                "clients do not know the DERP certificate's issuer, `{issuer}`: append the issuer's certificate to the \
                 node's certificate file (`fullchain.pem`)"
            ),
            Self::IssuerOutOfDate { issuer, from, to } => write!(
                f,
                "the certificate of `{issuer}`, the DERP certificate's issuer, is only valid from {} to {}: replace it in \
                 the node's certificate file with the issuer's current one",
                date(from),
                date(to)
            ),
            Self::OutdatedSignature => f.write_str(
                "the DERP certificate or its issuer's certificate is signed with SHA-1 or MD5, which clients reject: \
                 install one signed with SHA-256",
            ),
        }
    }
}
