//! The attributes of the resource `causeway_fleet`.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::plugin::{Attribute, Role, is_known};
use crate::install::apply::scope::Kept;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct State {
    /// Tells the servers that this state is theirs.
    pub(super) id: String,
    /// What the last successful apply has declared, in short.
    pub(super) summary: Value,
    /// The steps and problems of a plan. They are empty in a state that is loaded, so that each plan shows only its own.
    pub(super) steps: Vec<String>,
    pub(super) problems: Vec<String>,
    /// Why the first apply has failed.
    pub(super) failure: String,
    /// The JSON of [`Kept`].
    pub(super) servers: String,
    /// The DERP map that the fleet served after the last apply, as JSON and YAML.
    pub(super) served: BTreeMap<String, String>,
    pub(super) releases: BTreeMap<String, String>,
    /// Write-only, and so always null.
    pub(super) fleet: (),
    pub(super) proposal: (),
}

impl State {
    pub(super) fn attributes() -> Vec<Attribute> {
        let (text, list, map) = (json!("string"), json!(["list", "string"]), json!(["map", "string"]));
        let node = json!(["object", { "region_id": "number", "generation": "number", "voter": "bool", "server": "string" }]);
        let summary = json!(["object", { "name": "string", "nodes": ["map", node], "mesh_key": "string", "has_policy": "bool" }]);
        let attribute =
            |(name, kind, role, is_hidden): (_, &Value, _, _)| Attribute { name, kind: kind.clone(), role, is_hidden };
        let attributes = [
            ("fleet", &text, Role::WriteOnly, false),
            ("proposal", &text, Role::WriteOnly, false),
            ("summary", &summary, Role::Required, false),
            ("id", &text, Role::Computed, false),
            ("steps", &list, Role::Computed, false),
            ("problems", &list, Role::Computed, false),
            ("failure", &text, Role::Computed, false),
            ("releases", &map, Role::Computed, false),
            // These are no secrets, but too long for a plan.
            ("servers", &text, Role::Computed, true),
            ("served", &map, Role::Computed, true),
        ];
        attributes.map(attribute).into()
    }

    /// The state in `value`, which is empty if the resource does not exist.
    pub(super) fn of(value: &Value) -> Self {
        Self::deserialize(value).unwrap_or_default()
    }

    pub(super) fn load(stored: Value) -> Result<Self, String> {
        let state = serde_json::from_value(stored).map_err(|error| format!("invalid state: {error}"))?;
        Ok(Self { steps: Vec::new(), problems: Vec::new(), failure: String::new(), ..state })
    }

    /// Takes the place of a `terraform_data` that lived as long as the fleet. Releases 0.5.0 and 0.6.0 kept their routes in it.
    pub(super) fn of_earlier_release(stored: &Value) -> Self {
        let output = &stored["output"]["value"];
        let encoded = output.as_str().and_then(|text| BASE64.decode(text.as_bytes()).ok());
        let kept = match encoded.and_then(|json| serde_json::from_slice::<Value>(&json).ok()) {
            Some(output) => Kept::deserialize(&output["fleet"]).unwrap_or_default(),
            None => {
                let machines = output["machines"].as_str().and_then(|json| serde_json::from_str(json).ok());
                Kept { machines: machines.unwrap_or_default(), ..Kept::default() }
            }
        };
        let mut state = Self { id: stored["id"].as_str().unwrap_or_default().to_owned(), ..Self::default() };
        state.keep(kept);
        state
    }

    pub(super) fn kept(&self) -> Kept {
        serde_json::from_str(&self.servers).unwrap_or_default()
    }

    /// Stores `kept` without the path of a private key, which belongs to one checkout.
    pub(super) fn keep(&mut self, mut kept: Kept) {
        kept.machines.iter_mut().chain(&mut kept.link).for_each(|machine| machine.ssh.key_file = None);
        self.servers = json!(Kept { state: Some(self.id.clone()), ..kept }).to_string();
    }

    /// This state, with every value that `planned` has promised.
    pub(super) fn as_planned(&self, planned: Value) -> Value {
        let (own, mut planned) = (json!(self), planned);
        for (name, value) in planned.as_object_mut().into_iter().flatten().filter(|(_, value)| !is_known(value)) {
            value.clone_from(&own[name]);
        }
        planned
    }
}
