//! Converts between Terraform's MessagePack and JSON values, among which one stands for "known after apply".

use bytes::Bytes;
use serde_json::{Value, json};

/// Deeper than any value of the schema.
const DEPTH_MAX: usize = 32;

/// A value that is not known yet. No attribute is a list of nulls.
pub(crate) fn unknown() -> Value {
    json!([null])
}

/// Whether `value` is not itself unknown. A part of it may be.
pub(crate) fn is_known(value: &Value) -> bool {
    *value != unknown()
}

pub(crate) fn decode(mut bytes: &[u8]) -> Result<Value, rmpv::decode::Error> {
    rmpv::decode::read_value_with_max_depth(&mut bytes, DEPTH_MAX).map(to_json)
}

fn to_json(value: rmpv::Value) -> Value {
    use rmpv::Value::{Array, Ext, Map};
    match value {
        Ext(..) => unknown(),
        Array(values) => values.into_iter().map(to_json).collect(),
        Map(fields) => {
            fields.into_iter().map(|(name, value)| (name.as_str().unwrap_or_default().to_owned(), to_json(value))).collect()
        }
        scalar => json!(scalar),
    }
}

pub(super) fn encode(value: &Value) -> Bytes {
    let mut bytes = Vec::new();
    // Writing to memory cannot fail.
    drop(rmpv::encode::write_value(&mut bytes, &from_json(value)));
    bytes.into()
}

fn from_json(value: &Value) -> rmpv::Value {
    use rmpv::Value::{Array, Ext, Map, Nil};
    match value {
        _ if !is_known(value) => Ext(0, vec![0]),
        Value::Array(values) => Array(values.iter().map(from_json).collect()),
        Value::Object(fields) => Map(fields.iter().map(|(name, value)| (name.as_str().into(), from_json(value))).collect()),
        scalar => rmpv::ext::to_value(scalar).unwrap_or(Nil),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_value_reads_back(text in ".{0,20}", number: i64, flag: bool) {
            let value = json!({ "list": [text, unknown()], "object": { "number": number, "flag": flag, "null": null }, "later": unknown() });
            prop_assert_eq!(decode(&encode(&value)).ok(), Some(value));
        }
    }
}
