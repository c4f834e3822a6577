//! Classifies errors that arrive only as text, so that no other code has to match on an error's message.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reported {
    /// A change lacks a valid signature.
    Unauthorised,
    /// A peer has evicted the node.
    Evicted,
    UntrustedCertificate,
    Other,
}

impl Reported {
    /// Classifies a node's refusal of a change by its message, because nodes use one status code for every refusal.
    pub(crate) fn by_node(status: &tonic::Status) -> Self {
        if causeway_rpc::order::is_unauthorised(status.message()) { Self::Unauthorised } else { Self::Other }
    }

    /// Classifies the last error of a mesh link, which a node reports in the wording of its TLS library.
    pub(crate) fn by_mesh_link(last_error: &str) -> Self {
        if last_error.ends_with("received fatal alert: CertificateRevoked") { Self::Evicted } else { Self::Other }
    }

    /// Classifies a failed quicpipe registration. `RegisterError::Unreachable` carries only text.
    pub(crate) fn by_quicpipe(why: &str) -> Self {
        if why.contains("certificate") { Self::UntrustedCertificate } else { Self::Other }
    }
}

/// Why `ssh` has failed. It has one exit code for all causes, and does not translate its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SshFailure {
    /// Nothing accepts connections at the destination, as seen from here or from a jump host.
    Unanswered,
    /// The server, or a proxy on the way, did not send its SSH banner in time.
    NoGreeting,
    LoginRefused,
    OtherHostKey,
    /// Any other failure, including those that say nothing about the destination: no local route, no DNS record, or a broken
    /// jump host or configuration.
    Other,
}

impl SshFailure {
    /// Classifies a failure from `messages`, which must end with the standard error of `ssh`.
    pub(crate) fn of(messages: &str) -> Self {
        const SILENCE: [&str; 5] =
            ["Connection timed out", "Operation timed out", "Connection refused", "No route to host", "Host is down"];
        let is_silent = |line: &str, step: &str| line.contains(step) && SILENCE.iter().any(|cause| line.ends_with(cause));
        // After a failure to connect to a jump host, ssh adds a line about the closed connection.
        let last = messages.lines().last().unwrap_or_default();
        if messages.contains("Host key verification failed") {
            Self::OtherHostKey
        } else if messages.contains("Permission denied (") || messages.contains("Too many authentication failures") {
            Self::LoginRefused
        } else if is_silent(last, "ssh: connect to host ")
            || messages.lines().any(|line| is_silent(line, "open failed: connect failed: ")) && !has_several_hops(messages)
        {
            Self::Unanswered
        } else if messages.contains("timed out during banner exchange") {
            Self::NoGreeting
        } else {
            Self::Other
        }
    }
}

/// Whether the failed hop led to another jump host rather than to the destination. Each ssh process behind that hop reports the
/// closed connection, so there is then more than one report.
fn has_several_hops(messages: &str) -> bool {
    messages.matches("Connection closed by UNKNOWN").count() > 1 || messages.matches("kex_exchange_identification").count() > 1
}

#[cfg(test)]
mod tests {
    use super::SshFailure::{self, LoginRefused, NoGreeting, Other, OtherHostKey, Unanswered};

    #[test]
    fn only_silence_at_the_destination_counts_as_unanswered() {
        let closed = "kex_exchange_identification: Connection closed by remote host\nConnection closed by UNKNOWN port 65535";
        let forwarding = |cause| format!("channel 0: open failed: {cause}\nstdio forwarding failed\n{closed}");
        for (messages, expected) in [
            ("ssh: connect to host a port 22: Connection timed out".to_owned(), Unanswered),
            ("Warning: Identity file k not accessible\nssh: connect to host a port 22: No route to host".to_owned(), Unanswered),
            (forwarding("connect failed: Connection refused"), Unanswered),
            (format!("{}\n{closed}", forwarding("connect failed: Connection refused")), Other),
            (forwarding("administratively prohibited: open failed"), Other),
            (format!("ssh: connect to host jump port 22: Connection refused\n{closed}"), Other),
            ("ssh: connect to host a port 22: Network is unreachable".to_owned(), Other),
            ("ssh: Could not resolve hostname a: Name or service not known".to_owned(), Other),
            ("Connection timed out during banner exchange\nConnection to UNKNOWN port 65535 timed out".to_owned(), NoGreeting),
            ("root@a: Permission denied (publickey).".to_owned(), LoginRefused),
            ("Host key verification failed.".to_owned(), OtherHostKey),
        ] {
            assert_eq!(SshFailure::of(&format!("a-1: SSH connection to a failed: {messages}")), expected, "{messages}");
        }
    }
}
