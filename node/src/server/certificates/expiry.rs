//! Warns before a certificate expires.

use std::time::{Duration, SystemTime};

use super::leaf::Validity;
use crate::server::listener::metrics::IngressMetrics;

/// The numbers of days before expiry at which a warning is logged.
const ALARM_DAYS: [u64; 3] = [21, 7, 2];

/// Certificates with a shorter lifetime than this are not renewed by hand, so they get no warning.
const ALARM_LIFETIME_MIN: Duration = Duration::from_secs(30 * 24 * 3600);

/// Warns once per threshold that the certificate is about to expire.
#[derive(Debug, Default)]
pub(super) struct ExpiryAlarm {
    warned_days: Option<u64>,
    of: Option<Validity>,
}

impl ExpiryAlarm {
    pub(super) fn look(&mut self, validity: &Validity, now: SystemTime, metrics: &IngressMetrics) {
        let since_epoch = validity.not_after.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        metrics.certificate_expires(i64::try_from(since_epoch.as_secs()).unwrap_or(i64::MAX));
        if self.of != Some(*validity) {
            *self = Self { warned_days: None, of: Some(*validity) };
        }
        if validity.lifetime() < ALARM_LIFETIME_MIN {
            return;
        }
        let left_days = validity.not_after.duration_since(now).unwrap_or_default().as_secs() / (24 * 3600);
        let threshold = ALARM_DAYS.into_iter().filter(|days| left_days < *days).min();
        if threshold.is_some() && threshold != self.warned_days {
            self.warned_days = threshold;
            tracing::warn!(left_days, "the DERP certificate expires soon; renew it");
        }
    }
}
