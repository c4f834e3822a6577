//! Has the fleet admit a temporary key, so that `causeway doctor --speed` can measure relays that refuse unknown clients.

use bytes::Bytes;
use causeway_client::NodePrivate;
use causeway_rpc::wire::networks::AdmitDoctorRequest;
use tonic::Code;

use crate::base::failure::Failure;
use crate::client::api::Operator;
use crate::client::connection::Settings;
use crate::client::machines::Unanswered;

/// The fleet to ask for an admission.
#[derive(Debug)]
pub(crate) enum Fleet {
    Connected(Box<Operator>),
    /// The settings for a connection that is opened only if a server turns out to refuse unknown keys.
    Configured(Box<Settings>),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum NotAdmitted {
    #[error("run this on the server as root, or add --ssh root@HOST or an admitted --node-key ({0})")]
    NoConnection(Failure),
    #[error("only an operator can admit the doctor, and a viewer cannot")]
    NoOperator,
    #[error("the fleet failed to admit the doctor: {0}")]
    Failed(Failure),
}

pub(super) struct Admission {
    pub(super) key: NodePrivate,
    exceptions: Vec<Unanswered>,
}

impl Fleet {
    /// Asks the fleet to admit a new key for long enough to measure this many `servers`.
    pub(super) async fn admit(&self, servers: usize) -> Result<Admission, NotAdmitted> {
        let operator = match self {
            Self::Connected(operator) => Operator::clone(operator),
            Self::Configured(settings) => settings.open().await.map_err(NotAdmitted::NoConnection)?,
        };
        let key = NodePrivate::generate();
        let request = AdmitDoctorRequest {
            key: Bytes::copy_from_slice(key.public().as_bytes()),
            servers: u32::try_from(servers).unwrap_or(u32::MAX),
        };
        let answer = async { operator.networks()?.admit_doctor(request).await }.await;
        match answer {
            Ok(report) => Ok(Admission { key, exceptions: Unanswered::of(report.into_inner().unanswered) }),
            Err(status) if status.code() == Code::PermissionDenied => Err(NotAdmitted::NoOperator),
            Err(status) => Err(NotAdmitted::Failed(status.into())),
        }
    }
}

impl Admission {
    /// Why a server may refuse the key nevertheless.
    pub(super) fn explain_refusal(&self) -> String {
        match Unanswered::list(&self.exceptions) {
            Some(nodes) => format!("the doctor was not admitted by {nodes}"),
            None => {
                "it has just restarted, or is not in the connected fleet: try again, or pass an admitted --node-key".to_owned()
            }
        }
    }
}
