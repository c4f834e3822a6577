//! Parameters and results that older releases send and expect as gRPC metadata.

use std::str::FromStr;

use prost::Message;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::Legacy;
use crate::wire::v1;

/// [`v1::MaintenanceOptions`] in a request, [`v1::MaintenanceDetails`] in a response or an error.
const MAINTENANCE: &str = "causeway-maintenance-bin";
const CUT_STREAMS: &str = "causeway-cut-streams";
const ONLY_IF_DOWN: &str = "causeway-only-if-down";
const FEATURE_LEVEL: &str = "causeway-feature-level";

fn put_maintenance(metadata: &mut MetadataMap, message: Option<&impl Message>) {
    if let Some(message) = message {
        metadata.insert_bin(MAINTENANCE, MetadataValue::from_bytes(&message.encode_to_vec()));
    }
}

fn get_maintenance<T: Message + Default>(metadata: &MetadataMap) -> Option<T> {
    T::decode(metadata.get_bin(MAINTENANCE)?.to_bytes().ok()?).ok()
}

fn get_number<T: FromStr>(metadata: &MetadataMap, key: &str) -> Result<Option<T>, Status> {
    let invalid = || Status::invalid_argument(format!("invalid metadata {key}: expected a number"));
    metadata.get(key).map(|value| value.to_str().ok().and_then(|text| text.parse().ok()).ok_or_else(invalid)).transpose()
}

/// Marks a `NOT_FOUND` status to say that no member of the fleet, present or evicted, has ever had the name or ID.
pub fn set_never_member(status: &mut Status) {
    put_maintenance(status.metadata_mut(), Some(&v1::MaintenanceDetails { never_member: true, ..Default::default() }));
}

/// See [`set_never_member`].
#[must_use]
pub fn is_never_member(status: &Status) -> bool {
    get_maintenance::<v1::MaintenanceDetails>(status.metadata()).is_some_and(|details| details.never_member)
}

macro_rules! has_options {
    ($($message:ident),*) => {$(
        impl Legacy for v1::$message {
            fn write_legacy(&mut self, metadata: &mut MetadataMap) {
                put_maintenance(metadata, self.options.as_ref());
            }

            fn read_legacy(&mut self, metadata: &MetadataMap) -> Result<(), Status> {
                self.options = self.options.take().or_else(|| get_maintenance(metadata));
                Ok(())
            }
        }
    )*};
}

has_options!(GetDrainRequest, UndrainNodeRequest, DrainCall);

macro_rules! has_feature_level {
    ($($message:ident),*) => {$(
        impl Legacy for v1::$message {
            fn write_legacy(&mut self, metadata: &mut MetadataMap) {
                if let Some(level) = self.feature_level {
                    metadata.insert(FEATURE_LEVEL, level.into());
                }
            }

            fn read_legacy(&mut self, metadata: &MetadataMap) -> Result<(), Status> {
                self.feature_level = self.feature_level.or(get_number(metadata, FEATURE_LEVEL)?);
                Ok(())
            }
        }
    )*};
}

has_feature_level!(InitClusterRequest, FormRequest);

impl Legacy for v1::DrainStatus {
    fn write_legacy(&mut self, metadata: &mut MetadataMap) {
        put_maintenance(metadata, self.details.as_ref());
        metadata.insert(CUT_STREAMS, self.cut_streams.into());
    }

    fn read_legacy(&mut self, metadata: &MetadataMap) -> Result<(), Status> {
        if self.stage() != v1::DrainStage::Serving {
            self.normalise_reason();
        }
        self.details = self.details.take().or_else(|| get_maintenance(metadata));
        self.cut_streams = get_number(metadata, CUT_STREAMS)?.unwrap_or(self.cut_streams);
        Ok(())
    }
}

impl Legacy for v1::EvictNodeRequest {
    fn write_legacy(&mut self, metadata: &mut MetadataMap) {
        if self.only_if_down {
            metadata.insert(ONLY_IF_DOWN, MetadataValue::from_static("true"));
        }
    }

    fn read_legacy(&mut self, metadata: &MetadataMap) -> Result<(), Status> {
        self.only_if_down |= metadata.contains_key(ONLY_IF_DOWN);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use tonic::Request;

    use super::*;
    use crate::legacy::{from_request, from_response, request, response};
    use crate::reason::Reason;
    use crate::v1 as released;
    use crate::wire::v1::maintenance_options::Action;

    /// Sends `message` through a peer that knows only the fields of `Old`, and the metadata `key`.
    fn assert_survives<Old: From<T>, T: Legacy + Clone + Debug + PartialEq + From<Old>>(message: &T, key: &str) {
        assert_ne!(&T::from(Old::from(message.clone())), message, "the released message has these fields");
        let sent = request(message.clone()).map(|message| T::from(Old::from(message)));
        assert!(sent.metadata().contains_key(key), "{sent:?}");
        assert_eq!(&from_request(sent).expect("valid"), message);
        assert_eq!(&from_request(Request::new(message.clone())).expect("valid"), message, "fields need no metadata");
    }

    #[test]
    fn parameters_survive_peers_that_know_only_the_metadata() {
        let (options, key) =
            (Some(v1::MaintenanceOptions { action: Some(Action::UnlockRollout(7)) }), "causeway-maintenance-bin");
        let query = v1::GetDrainRequest { options: options.clone(), ..Default::default() };
        assert_survives::<released::GetDrainRequest, _>(&query, key);
        let undrain = v1::UndrainNodeRequest { options: options.clone(), ..Default::default() };
        assert_survives::<released::UndrainNodeRequest, _>(&undrain, key);
        assert_survives::<released::DrainCall, _>(&v1::DrainCall { options, ..Default::default() }, key);
        let evict = v1::EvictNodeRequest { only_if_down: true, ..Default::default() };
        assert_survives::<released::EvictNodeRequest, _>(&evict, "causeway-only-if-down");
        let init = v1::InitClusterRequest { feature_level: Some(2), ..Default::default() };
        assert_survives::<released::InitClusterRequest, _>(&init, "causeway-feature-level");
        let form = v1::FormRequest { feature_level: Some(2), ..Default::default() };
        assert_survives::<released::FormRequest, _>(&form, "causeway-feature-level");
    }

    #[test]
    fn a_drain_status_survives_peers_that_know_only_the_metadata() {
        let status = v1::DrainStatus {
            stage: v1::DrainStage::Drained.into(),
            details: Some(v1::MaintenanceDetails { drain_id: 7, ..Default::default() }),
            cut_streams: 3,
            ..Reason::Rollout("1.2.3").into()
        };
        let sent = response(status.clone()).map(|status| v1::DrainStatus::from(released::DrainStatus::from(status)));
        assert_eq!(sent.metadata().get("causeway-cut-streams").expect("valid"), "3");
        assert_eq!(from_response(sent).expect("valid").into_inner(), status);
    }

    #[test]
    fn a_malformed_feature_level_is_refused() {
        let mut init = Request::new(v1::InitClusterRequest::default());
        init.metadata_mut().insert(FEATURE_LEVEL, MetadataValue::from_static("two"));
        assert_eq!(from_request(init).expect_err("refused").code(), tonic::Code::InvalidArgument);
    }
}
