//! The error type of commands: a message for the operator, and an exit code.

use std::error::Error;
use std::process::ExitCode;

use causeway_proto::text::with_causes;
use causeway_rpc::oldest_release::TooOld;

use super::reported::Reported;

/// Why a command did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The operation was attempted and failed (exit code 1).
    #[error("{}", with_causes(.0.as_ref()))]
    Failed(anyhow::Error),
    /// The arguments or the configuration are invalid (exit code 2).
    #[error("{0}")]
    Usage(String),
    /// The node, key or file asked for does not exist (exit code 3).
    #[error("{0}")]
    NotFound(String),
    /// A wait has timed out (exit code 3).
    #[error("{0}")]
    Late(String),
    /// No node answered (exit code 4).
    #[error("{0}")]
    Unreachable(String),
    /// A failure whose exit code is specific to the command, and documented with it.
    #[error("{text}")]
    Other {
        /// The exit code.
        code: u8,
        /// The message.
        text: String,
    },
}

impl Failure {
    /// The process's exit code.
    #[must_use]
    pub const fn code(&self) -> u8 {
        match self {
            Self::Failed(_) => 1,
            Self::Usage(_) => 2,
            Self::NotFound(_) | Self::Late(_) => 3,
            Self::Unreachable(_) => 4,
            Self::Other { code, .. } => *code,
        }
    }
}

impl From<&Failure> for ExitCode {
    fn from(failure: &Failure) -> Self {
        Self::from(failure.code())
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        // An error that already knows its exit code keeps it, whatever context was added on the way.
        match error.downcast::<Self>() {
            Ok(failure) => failure,
            Err(error) => Self::Failed(error),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unauthorised(String);

/// Returns the innermost cause of an error. The outer layers of a gRPC error say only "transport error".
#[must_use]
pub(crate) fn innermost<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error)
}

impl Failure {
    /// Makes a broken pipe count as a failure. Otherwise a command succeeds if the reader of its output has exited.
    pub(crate) fn even_if_output_is_closed(self) -> Self {
        if matches!(self, Self::Failed(_)) { Self::Failed(anyhow::anyhow!(self.to_string())) } else { self }
    }

    /// A usage error with the text of `error` and its causes.
    pub(crate) fn usage(error: anyhow::Error) -> Self {
        Self::Usage(with_causes(error.as_ref()))
    }

    /// Puts the name of an input before a usage error. Other failures are not about the input.
    pub(crate) fn in_input(self, name: impl std::fmt::Display) -> Self {
        match self {
            Self::Usage(why) => Self::Usage(format!("{name}: {why}")),
            other => other,
        }
    }

    /// Whether a request was refused for its signature or its certificate, so that retrying cannot help.
    pub(crate) fn is_unauthorised(&self) -> bool {
        matches!(self, Self::Failed(error) if error.is::<Unauthorised>())
    }

    /// The error for a connection that closed before the answer. Either the node exited, or it refused the client
    /// certificate, which in TLS 1.3 happens after the client has finished its handshake.
    #[must_use]
    pub(crate) fn broken_connection(error: &(dyn Error + 'static)) -> Self {
        // The node's TLS alert is lost if the connection is reset first, so mention the likely cause.
        let hint = "with --endpoint, this also happens if the node refuses the certificate";
        Self::Unreachable(format!("connection lost ({hint}): {}", innermost(error)))
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        let message = status.message().to_owned();
        // A status has a source only if it was created locally, which means that the node never answered.
        if let Some(source) = status.source()
            && !innermost(source).is::<tonic::TimeoutExpired>()
        {
            return Self::broken_connection(source);
        }
        match status.code() {
            tonic::Code::NotFound => Self::NotFound(message),
            tonic::Code::InvalidArgument => Self::Usage(message),
            tonic::Code::Unavailable => Self::Unreachable(message),
            // The node's own deadline expired, and it says what it was waiting for.
            tonic::Code::DeadlineExceeded if status.source().is_none() && !message.is_empty() => Self::Unreachable(message),
            tonic::Code::DeadlineExceeded | tonic::Code::Cancelled => Self::Unreachable(
                "the node did not respond in time: increase --timeout, or check whether the node is overloaded".to_owned(),
            ),
            tonic::Code::FailedPrecondition if Reported::by_node(&status) == Reported::Unauthorised => {
                Self::Failed(Unauthorised(message).into())
            }
            tonic::Code::Unauthenticated => Self::Failed(Unauthorised(message).into()),
            tonic::Code::FailedPrecondition => Self::Failed(anyhow::anyhow!("{message}")),
            tonic::Code::Unimplemented => {
                Self::Failed(anyhow::anyhow!("this node's release does not support the request: upgrade the fleet"))
            }
            code => Self::Failed(anyhow::anyhow!("the request failed: {message} ({code:?})")),
        }
    }
}

impl From<TooOld> for Failure {
    fn from(too_old: TooOld) -> Self {
        Self::Usage(too_old.to_string())
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(anyhow::Error::new(error).context("failed to write the output"))
    }
}

/// What is wrong with the peer's certificate, if that is why a TLS handshake failed.
pub(crate) fn certificate_error(error: &std::io::Error) -> Option<&rustls::CertificateError> {
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(cause) => Some(cause),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_codes_become_exit_codes() {
        for (status, code) in [
            (tonic::Status::not_found("x"), 3),
            (tonic::Status::invalid_argument("x"), 2),
            (tonic::Status::unavailable("x"), 4),
            (tonic::Status::deadline_exceeded("x"), 4),
            (tonic::Status::permission_denied("x"), 1),
            (tonic::Status::internal("x"), 1),
        ] {
            assert_eq!(Failure::from(status.clone()).code(), code, "{status}");
        }
    }

    #[test]
    fn the_node_explains_its_own_timeout_and_ours_gets_advice() {
        assert_eq!(Failure::from(tonic::Status::deadline_exceeded("1 of 3 nodes seen")).to_string(), "1 of 3 nodes seen");
        let ours = Failure::from(tonic::Status::from_error(Box::new(tonic::TimeoutExpired(()))));
        assert!(ours.code() == 4 && ours.to_string().contains("--timeout"), "{ours}");
    }

    #[test]
    fn a_failure_keeps_its_exit_code_through_anyhow() {
        let wrapped: anyhow::Error = Failure::NotFound("no such node".to_owned()).into();
        assert_eq!(Failure::from(wrapped).code(), 3);
        assert_eq!(Failure::from(anyhow::anyhow!("boom")).code(), 1);
    }

    #[test]
    fn only_a_refusal_by_a_node_counts_as_unauthorised() {
        let text = "not authorised: no signature";
        let refused = Failure::from(tonic::Status::failed_precondition(text));
        assert!(refused.is_unauthorised());
        assert_eq!(refused.to_string(), text);
        assert!(!Failure::from(tonic::Status::failed_precondition("no quorum")).is_unauthorised());
        assert!(!Failure::from(anyhow::anyhow!(text)).is_unauthorised());
    }
}
