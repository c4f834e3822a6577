//! Finds settings that have no effect, because they depend on another setting that is not set.

use super::FileConfig;
use crate::base::config::Problem;

impl FileConfig {
    /// A warning for each such setting that differs from its default.
    pub(crate) fn without_effect(&self) -> Vec<Problem> {
        // Each pair holds keys (or whole sections), and the keys of which at least one must be set for them to take effect.
        const NEEDS: [(&[&str], &[&str]); 12] = [
            (&["otlp.endpoint"], &["otlp.sample_ratio"]),
            (&["otlp.sample_ratio"], &["otlp.endpoint"]),
            (&["derp.plain_http_serves_derp", "proxy_protocol.plain_http"], &["derp.plain_http_listen"]),
            (&["admission.fail_open"], &["admission.verify_url"]),
            (&["tx3.proxy_protocol"], &["tx3.listen"]),
            (&["turbo."], &["turbo.listen", "turbo.on_derp_port"]),
            (&["quicpipe."], &["quicpipe.listen"]),
            (&["derp_mesh."], &["derp_mesh.key_file"]),
            (&["bootstrap_dns.servers"], &["bootstrap_dns.names", "bootstrap_dns.unpublished_names"]),
            (&["limits.egress_throttle_bits_per_second"], &["limits.egress_bytes_per_month"]),
            (&["limits.key_burst_bytes"], &["limits.key_rate_bits_per_second"]),
            (&["limits.client_burst_bytes"], &["limits.client_rate_bytes_per_second"]),
        ];
        let (set, mut problems) = (self.set_keys(), Vec::new());
        for (keys, needed) in NEEDS.iter().filter(|(_, needed)| !set.iter().any(|key| needed.contains(&key.as_str()))) {
            let unused = set.iter().filter(|key| keys.iter().any(|prefix| key.starts_with(prefix)));
            problems.extend(unused.map(|key| Problem::new(key, format!("has no effect without {}", needed.join(" or ")))));
        }
        problems
    }

    pub(in crate::app) fn log_without_effect(&self) {
        self.without_effect().iter().for_each(|problem| tracing::warn!("{problem}"));
    }

    fn set_keys(&self) -> Vec<String> {
        let [own, defaults] = [self, &Self::default()].map(|file| serde_json::to_value(file).unwrap_or_default());
        let mut keys = Vec::new();
        for (section, fields) in own.as_object().into_iter().flatten() {
            let set = fields.as_object().into_iter().flatten().filter(|(name, value)| defaults[section][name] != **value);
            keys.extend(set.map(|(name, _)| format!("{section}.{name}")));
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_reported_until_it_has_what_it_needs() {
        let reported = |text| toml::from_str::<FileConfig>(text).expect("valid").without_effect();
        assert_eq!(
            reported("otlp.endpoint = 'http://a'"),
            [Problem::new("otlp.endpoint", "has no effect without otlp.sample_ratio")]
        );
        assert_eq!(reported("turbo.sessions = 5").len(), 1);
        assert_eq!(reported("turbo = { sessions = 5, on_derp_port = true }"), []);
        assert_eq!(reported(include_str!("../../../config.example.toml")), []);
    }
}
