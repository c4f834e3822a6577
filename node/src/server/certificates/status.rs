//! Whether clients can verify this node by its certificate: one fact, by which everything goes that clients or operators see.

use std::fmt;
use std::time::SystemTime;

use httpdate::fmt_http_date;

/// How the certificate in use stands with clients.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum CertificateStatus {
    /// Clients can verify this node, as far as it can tell.
    #[default]
    Usable,
    /// Whoever reaches the node itself cannot verify it. But a proxy may show clients its own certificate, by the configuration, or clients may
    /// know the node by another name, which is found out within seconds: to be told, and no reason to send anybody away.
    Doubtful {
        /// What is wrong.
        fault: Fault,
        /// Since when.
        since: SystemTime,
    },
    /// No client can verify this node: it is in the way of others that clients could use.
    Unusable {
        /// What is wrong.
        fault: Fault,
        /// Since when.
        since: SystemTime,
    },
}

impl CertificateStatus {
    /// What is wrong and since when, if anything is.
    #[must_use]
    pub const fn fault(&self) -> Option<(&Fault, SystemTime)> {
        match self {
            Self::Usable => None,
            Self::Doubtful { fault, since } | Self::Unusable { fault, since } => Some((fault, *since)),
        }
    }

    /// Whether clients must be sent to other nodes: by refused connections, silent STUN, and a map without this node.
    #[must_use]
    pub const fn must_step_aside(&self) -> bool {
        matches!(self, Self::Unusable { .. })
    }
}

/// Why clients do not take a certificate. As text: a sentence that says what would be right.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// The ACME directory has issued none yet.
    Pending {
        /// Why the last order failed.
        problem: Option<String>,
    },
    /// It is over.
    Expired {
        /// Since when.
        at: SystemTime,
        /// Why the last order of another one failed.
        problem: Option<String>,
    },
    /// It does not count yet.
    NotValidYet {
        /// From when it does.
        from: SystemTime,
    },
    /// It is for other names than the one that clients check.
    OtherName {
        /// The name that they check, by the DERP map.
        wanted: String,
        /// Those that it has.
        names: Vec<String>,
    },
    /// It has a common name alone, which clients have stopped looking at.
    CommonNameAlone {
        /// The name that they check, by the DERP map.
        wanted: String,
    },
    /// The DERP map pins another one.
    OtherPin {
        /// Its own SHA-256.
        digest: String,
    },
    /// It is for clients, or for signing, and not for servers.
    NotForServers,
    /// Clients cannot read it.
    Malformed {
        /// What is wrong.
        why: &'static str,
    },
    /// Clients cannot get from it to an authority that they know.
    IssuerMissing {
        /// Who signed it.
        issuer: String,
    },
    /// The certificate of who signed it is over, or does not count yet.
    IssuerOutOfDate {
        /// Who signed it.
        issuer: String,
        /// From when that certificate counts.
        from: SystemTime,
        /// Until when.
        to: SystemTime,
    },
    /// A signature under it is by SHA-1 or older.
    OutdatedSignature,
}

impl Fault {
    /// Whether time cannot mend it: it is of the wrong kind, or for others.
    pub(super) const fn is_for_good(&self) -> bool {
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

    /// For metrics and programs.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Pending { .. } => "pending",
            Self::Expired { .. } => "expired",
            Self::NotValidYet { .. } => "not_valid_yet",
            Self::OtherName { .. } => "other_name",
            Self::CommonNameAlone { .. } => "common_name_alone",
            Self::OtherPin { .. } => "other_pin",
            Self::NotForServers => "not_for_servers",
            Self::Malformed { .. } => "malformed",
            Self::IssuerMissing { .. } => "issuer_missing",
            Self::IssuerOutOfDate { .. } => "issuer_out_of_date",
            Self::OutdatedSignature => "outdated_signature",
        }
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
