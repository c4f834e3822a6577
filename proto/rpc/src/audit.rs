//! Requests as the audit log shows them: `key=value` pairs, named as in the settings file.

use crate::v1;

/// Describes DERP map settings. A 0 stands for the default.
#[must_use]
pub fn derp_map_settings(settings: &v1::DerpMapSettings) -> String {
    let mut pairs = vec![
        format!("mode={}", mode(settings.mode)),
        format!("cross_listed_per_region={}", settings.cross_listed_per_region),
        format!("grace_seconds={}", settings.grace_s),
        format!("merge_default_regions={}", settings.merge_default_regions),
    ];
    pairs.extend(settings.single_region.iter().map(|region| format!("single_region={}/{}", region.id, region.code)));
    for region in &settings.regions {
        let fields = [
            region.mode.map(|number| format!("mode={}", mode(number))),
            region.score.map(|score| format!("score={score}")),
            region.avoid.then(|| "avoid=true".to_owned()),
            region.no_measure_no_home.then(|| "no_measure_no_home=true".to_owned()),
            region.balancer.as_ref().map(|to| format!("balancer={},{},{},{}", to.host_name, to.ipv4, to.ipv6, to.derp_port)),
        ];
        pairs.extend(fields.into_iter().flatten().map(|field| format!("regions.{}.{field}", region.id)));
    }
    pairs.join(" ")
}

fn mode(number: i32) -> String {
    v1::DerpMapMode::try_from(number).map_or_else(
        |_| number.to_string(),
        |mode| mode.as_str_name().trim_start_matches("DERP_MAP_MODE_").to_ascii_lowercase().replace('_', "-"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_shown_with_the_names_of_the_settings_file() {
        let region = v1::DerpRegionSettings { id: 901, score: Some(0.5), avoid: true, ..Default::default() };
        let mode = v1::DerpMapMode::CrossListed.into();
        assert_eq!(
            derp_map_settings(&v1::DerpMapSettings { mode, grace_s: 77, regions: vec![region], ..Default::default() }),
            "mode=cross-listed cross_listed_per_region=0 grace_seconds=77 merge_default_regions=false \
             regions.901.score=0.5 regions.901.avoid=true"
        );
    }
}
