//! Gives a changed map entry a new name, so that the change is visible on Headscale's debug page, which shows neither addresses
//! nor certificate pins.

use sha2::{Digest, Sha256};

use crate::publish::map::{Entry, Map, Region, Suffix};

/// The entries of `region`. One gets a suffix if it would otherwise look like another version that is `published` or on the `page`.
pub(super) fn distinguish(region: &Region, published: &[Entry], page: Option<&Map>) -> Vec<Entry> {
    let shown = page.map_or(&[][..], |page| page.entries_of(region.id()));
    let suffix = |entry: &Entry| {
        if let Some(same) = published.iter().find(|old| old.is_same_as(entry)) {
            same.suffix.clone()
        } else if published.iter().chain(shown).any(|old| old.visible().is_same_as(&entry.visible())) {
            let digest = Sha256::digest(serde_json::json!(entry.with_suffix(Suffix::None).render()).to_string());
            Suffix::of(&data_encoding::HEXLOWER.encode(&digest[..4]))
        } else {
            Suffix::None
        }
    };
    region.entries.iter().map(|entry| entry.with_suffix(suffix(entry))).collect()
}
