//! A node's listener addresses: a map by name, kept in sync with the fixed fields that the first
//! releases read.

use std::collections::BTreeMap;

use crate::v1::Listeners;

impl Listeners {
    /// Creates the message from addresses by listener name. A disabled listener is empty or absent.
    #[must_use]
    pub fn new(by_name: BTreeMap<String, String>) -> Self {
        let mut listeners = Self::default();
        for (name, field) in listeners.fields() {
            field.clone_from(by_name.get(name).unwrap_or(&String::new()));
        }
        Self { by_name, ..listeners }.with_names()
    }

    /// Copies the fixed fields into the map, which the files of older releases lack.
    #[must_use]
    pub fn with_names(mut self) -> Self {
        let mut by_name = std::mem::take(&mut self.by_name);
        for (name, address) in self.fields() {
            by_name.entry(name.to_owned()).or_insert_with(|| address.clone());
        }
        Self { by_name, ..self }
    }

    const fn fields(&mut self) -> [(&'static str, &mut String); 7] {
        [
            ("derp", &mut self.derp),
            ("plain_http", &mut self.plain_http),
            ("stun", &mut self.stun),
            ("mesh", &mut self.mesh),
            ("operator", &mut self.operator),
            ("operator_socket", &mut self.operator_socket),
            ("metrics", &mut self.metrics),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_that_no_field_has_is_told_by_its_name() {
        let told = [("derp", "127.0.0.1:443"), ("tx3", "127.0.0.1:7000")];
        let listeners = Listeners::new(told.map(|(name, address)| (name.to_owned(), address.to_owned())).into());
        assert_eq!((listeners.derp.as_str(), listeners.mesh.as_str()), ("127.0.0.1:443", ""));
        let names: Vec<&str> = listeners.by_name.keys().map(String::as_str).collect();
        assert_eq!(names, ["derp", "mesh", "metrics", "operator", "operator_socket", "plain_http", "stun", "tx3"]);
        assert_eq!((listeners.by_name["tx3"].as_str(), listeners.by_name["mesh"].as_str()), ("127.0.0.1:7000", ""));
    }

    #[test]
    fn a_node_that_tells_no_map_gets_one_of_its_fields() {
        let first_release = Listeners { mesh: "127.0.0.1:7443".to_owned(), ..Listeners::default() };
        let by_name = first_release.with_names().by_name;
        assert_eq!((by_name.len(), by_name["mesh"].as_str(), by_name["metrics"].as_str()), (7, "127.0.0.1:7443", ""));
    }
}
