//! Replaces sizes and rates by plain numbers, which are all that release 0.6.0 reads in a stored policy.

use causeway_proto::units::{Unit, UnitError};
use toml_edit::visit_mut::{VisitMut, visit_table_like_kv_mut};
use toml_edit::{DocumentMut, Item, KeyMut, Value};

use crate::base::output::count;

/// The error names the key of the first invalid value.
pub(super) fn to_numbers(toml: &mut DocumentMut) -> Result<(), String> {
    let mut converter = Converter::default();
    converter.visit_document_mut(toml);
    converter.error.map_or(Ok(()), Err)
}

#[derive(Default)]
struct Converter {
    path: Vec<String>,
    error: Option<String>,
}

impl VisitMut for Converter {
    fn visit_table_like_kv_mut(&mut self, key: KeyMut<'_>, item: &mut Item) {
        self.path.push(key.get().to_owned());
        if let Some((unit, value)) = Unit::of_key(key.get()).zip(item.as_value_mut())
            && let Err(error) = convert(unit, value)
        {
            self.error.get_or_insert_with(|| format!("{}: {error}", self.path.join(".")));
        }
        visit_table_like_kv_mut(self, key, item);
        self.path.pop();
    }
}

fn convert(unit: Unit, value: &mut Value) -> Result<(), UnitError> {
    let Some(text) = value.as_str() else { return Ok(()) };
    let mut number: Value = count(unit.parse(text)?).replace(',', "_").parse().map_err(|_| UnitError::TooLarge)?;
    number.decor_mut().clone_from(value.decor());
    *value = number;
    Ok(())
}
