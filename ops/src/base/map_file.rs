//! Reads a DERP map in every form that the commands accept: JSON, Headscale's YAML, and a tailnet policy.

use std::io;
use std::path::Path;

use anyhow::anyhow;
use causeway_client::MapError;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::derpmap::lint::{Level, Reading, read_file, read_json, read_yaml};

use crate::base::failure::Failure;

/// The contents of a file, a URL or standard input.
pub(crate) struct MapFile<'a> {
    /// The path, the URL or `-`.
    pub(crate) source: &'a str,
    pub(crate) bytes: &'a [u8],
}

impl MapFile<'_> {
    pub(crate) fn read(&self) -> Reading {
        if self.source.contains("://") {
            // Clients and Headscale accept only plain JSON from a URL.
            read_json(self.bytes)
        } else if Path::new(self.source).extension().is_some_and(|extension| extension == "yaml" || extension == "yml") {
            read_yaml(self.bytes)
        } else {
            read_file(self.bytes)
        }
    }

    /// Returns the map, which has at least one region.
    pub(crate) fn map(&self) -> anyhow::Result<DerpMap> {
        let Reading { map, findings } = self.read();
        map.filter(|map| !map.regions.is_empty()).ok_or_else(|| match findings.first() {
            Some(finding) if finding.level == Level::Error => anyhow!("{finding}"),
            _ => anyhow!("the map has no regions"),
        })
    }
}

pub(crate) fn not_loaded(error: &MapError) -> Failure {
    let text = error.to_string();
    match error {
        MapError::File { source, .. } if source.kind() == io::ErrorKind::NotFound => Failure::NotFound(text),
        MapError::Url(_) => Failure::Usage(text),
        MapError::Connect { .. } | MapError::Answer { .. } => Failure::Unreachable(text),
        _ => Failure::Failed(anyhow::anyhow!(text)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::publish::headscale::for_headscale;
    use crate::publish::policy::text::with_regions;

    #[test]
    fn every_form_that_the_linter_accepts_is_read() {
        let node = json!({ "Name": "1", "RegionID": 901, "HostName": "a.example.com", "STUNPort": -1 });
        let region = json!({ "RegionID": 901, "RegionCode": "r", "RegionName": "r", "Nodes": [node] });
        let json = json!({ "Regions": { "901": region } });
        let map = DerpMap::from_json(json.to_string().as_bytes()).expect("a map");
        for text in [
            json.to_string(),
            for_headscale(&json),
            for_headscale(&json).replace('"', "") + "  1: null\n",
            with_regions("// Rules: all.\n{\"acls\": [],}", "relay", &map).expect("a policy"),
            format!("\"derpMap\": {json}, // ours"),
        ] {
            let wide: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes(), &wide] {
                let file = MapFile { source: "map", bytes };
                assert!(
                    file.read().findings.iter().all(|finding| finding.level != Level::Error),
                    "{text}: {:?}",
                    file.read().findings
                );
                assert_eq!(file.map().expect(&text).regions, map.regions);
            }
        }
    }

    #[test]
    fn other_files_are_refused_in_the_words_of_the_linter() {
        for (source, text, expected) in [
            ("policy", r#"{"acls": []}"#, "without `derpMap`"),
            ("region", r#"{"RegionID": 901, "Nodes": []}"#, "there is no region"),
            ("config.yaml", "derp:\n  paths: []\n", "Headscale's own configuration"),
            ("https://relay.example/derpmap", "regions:\n", "YAML"),
            ("deep", &"[".repeat(100_000), "nested too deeply"),
        ] {
            let error = MapFile { source, bytes: text.as_bytes() }.map().expect_err(source).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
