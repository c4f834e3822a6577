//! The DERP map as a JSON document, which is encoded again only when it changes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use causeway_control::Published;
use causeway_proto::derpmap::DerpMap;
use parking_lot::Mutex;
use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::sync::watch;

/// The encoded DERP map and its HTTP entity tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Document {
    /// JSON.
    pub body: Bytes,
    /// Strong entity tag, quotes included.
    pub etag: String,
}

/// The connection strings that nodes publish for their listeners, by node name.
pub(crate) type Doors = BTreeMap<String, Published>;

/// The DERP map with the addresses of the other protocols. DERP clients ignore the additional
/// field.
#[derive(Serialize)]
struct WithDoors<'a> {
    #[serde(flatten)]
    map: &'a DerpMap,
    #[serde(rename = "CausewayDoors", skip_serializing_if = "BTreeMap::is_empty")]
    doors: &'a Doors,
}

/// A cached document, preceded by the inputs that it was encoded from.
type CachedDocument = (Arc<DerpMap>, Doors, Document);

/// The newest map's document.
pub(crate) struct DerpMapDocument {
    maps: watch::Receiver<Option<Arc<DerpMap>>>,
    doors: Box<dyn Fn() -> Doors + Send + Sync>,
    cached: Mutex<Option<CachedDocument>>,
}

impl fmt::Debug for DerpMapDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DerpMapDocument").field("maps", &self.maps).finish_non_exhaustive()
    }
}

impl DerpMapDocument {
    /// Creates the document for the latest of `maps`. `doors` returns the addresses of the other
    /// protocols.
    #[must_use]
    pub(crate) fn new(maps: watch::Receiver<Option<Arc<DerpMap>>>, doors: impl Fn() -> Doors + Send + Sync + 'static) -> Self {
        Self { maps, doors: Box::new(doors), cached: Mutex::new(None) }
    }

    /// The latest map with the addresses of the other protocols, or `None` if there is no map yet.
    ///
    /// # Errors
    /// The map contains a number that JSON cannot represent.
    pub(crate) fn current(&self) -> Result<Option<Document>, serde_json::Error> {
        let Some(map) = self.maps.borrow().clone() else { return Ok(None) };
        let doors = (self.doors)();
        let mut cached = self.cached.lock();
        match &*cached {
            Some((of, beside, document)) if Arc::ptr_eq(of, &map) && *beside == doors => Ok(Some(document.clone())),
            _ => {
                let document = Document::of(&WithDoors { map: &map, doors: &doors })?;
                *cached = Some((map, doors, document.clone()));
                Ok(Some(document))
            }
        }
    }

    /// The latest map without additional fields, for consumers that may reject unknown ones.
    ///
    /// # Errors
    /// As [`Self::current`].
    pub(crate) fn map_alone(&self) -> Result<Option<Document>, serde_json::Error> {
        let map = self.maps.borrow().clone();
        map.map(|map| Document::of(&*map)).transpose()
    }
}

impl Document {
    fn of(content: &impl Serialize) -> Result<Self, serde_json::Error> {
        let body = Bytes::from(serde_json::to_vec(content)?);
        let digest = Sha256::digest(&body);
        let etag = format!("\"{}\"", data_encoding::HEXLOWER.encode(&digest[..16]));
        Ok(Self { body, etag })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doors_stand_beside_a_map_that_stays_as_it_was() {
        let (_maps, receiver) = watch::channel(Some(Arc::new(DerpMap { omit_default_regions: true, ..DerpMap::default() })));
        let doors = Arc::new(Mutex::new(Doors::new()));
        let told = Arc::clone(&doors);
        let document = DerpMapDocument::new(receiver, move || told.lock().clone());
        let newest = || document.current().expect("JSON").expect("a map");
        let alone = document.map_alone().expect("JSON").expect("a map");
        assert_eq!(newest(), alone, "nothing is said of doors that are not there");

        let address = Published::from([("tx3".to_owned(), "tx3-rst://a.example:7000/x".to_owned())]);
        doors.lock().insert("a-1".to_owned(), address);
        let with_doors = newest();
        assert_ne!(with_doors.etag, alone.etag);
        let value: serde_json::Value = serde_json::from_slice(&with_doors.body).expect("JSON");
        assert_eq!(value["CausewayDoors"]["a-1"]["tx3"], "tx3-rst://a.example:7000/x");
        assert_eq!(DerpMap::from_json(&with_doors.body).expect("a map"), DerpMap::from_json(&alone.body).expect("a map"));
        assert_eq!(document.map_alone().expect("JSON"), Some(alone));
    }
}
