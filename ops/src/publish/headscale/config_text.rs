//! Changes a setting under `derp` in the text of Headscale's configuration, and keeps its comments and layout.

use std::path::Path;

use anyhow::Context;
use jsonc_parser::ParseOptions;
use jsonc_parser::cst::{CstInputValue, CstRootNode};
use serde_json::Value;

use crate::base::quote;

/// Sets `derp.KEY` to a boolean or a list of strings. Fails unless the result differs in nothing else.
pub(crate) fn with_setting(file: &Path, text: &str, key: &str, value: &Value) -> anyhow::Result<String> {
    let edit = || {
        let mut expected: Value = serde_saphyr::from_str(text).ok()?;
        *member(member(&mut expected, "derp")?, key)? = value.clone();
        let edited = if text.trim_start().starts_with('{') { in_json(text, key, value)? } else { in_yaml(text, key, value) };
        (serde_saphyr::from_str::<Value>(&edited).ok()? == expected).then_some(edited)
    };
    edit().with_context(|| {
        format!(
            "{}: `derp.{key}` cannot be edited safely: write `derp:` as a block with one lower-case key per line and without \
             anchors, and restart Headscale",
            file.display()
        )
    })
}

/// The value of `key` in `object`, which is created if it is missing. `None` if the object has another spelling that Headscale
/// would read as this key.
fn member<'a>(object: &'a mut Value, key: &str) -> Option<&'a mut Value> {
    if object.is_null() {
        *object = serde_json::json!({});
    }
    let object = object.as_object_mut()?;
    let is_ambiguous = |name: &String| name != key && name.split('.').next().is_some_and(|head| head.eq_ignore_ascii_case(key));
    if object.keys().any(is_ambiguous) { None } else { Some(object.entry(key).or_insert(Value::Null)) }
}

fn in_json(text: &str, key: &str, value: &Value) -> Option<String> {
    let value = match value {
        Value::Array(items) => CstInputValue::Array(items.iter().filter_map(Value::as_str).map(Into::into).collect()),
        other => CstInputValue::Bool(other.as_bool()?),
    };
    let root = CstRootNode::parse(text, &ParseOptions::default()).ok()?;
    let derp = root.object_value()?.object_value_or_set("derp");
    match derp.get(key) {
        Some(property) => property.set_value(value),
        None => drop(derp.append(key, value)),
    }
    Some(root.to_string())
}

fn in_yaml(text: &str, key: &str, value: &Value) -> String {
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let derp = lines.iter().position(|line| line.starts_with("derp:")).unwrap_or_else(|| {
        lines.push("derp:".to_owned());
        lines.len() - 1
    });
    let block = derp + 1..end_of_value(&lines, derp);
    let indent = " ".repeat(lines[block.clone()].iter().find_map(|line| depth(line)).unwrap_or(2));
    let head = format!("{indent}{key}:");
    let setting = format!("{head} {}", quote::yaml(value));
    if let Some(at) = block.clone().find(|at| lines[*at].starts_with(&head)) {
        let end = end_of_value(&lines, at);
        let mut new = vec![setting + comment(&lines[at]).unwrap_or_default()];
        new.extend(lines[at + 1..end].iter().filter_map(|line| match depth(line) {
            Some(_) => Some(format!("{indent}{}", comment(line)?.trim_start())),
            None => Some(line.clone()),
        }));
        lines.splice(at..end, new);
    } else {
        lines.insert(block.end, setting);
    }
    lines.join(newline) + newline
}

/// The indentation of a line that is neither blank nor a comment.
fn depth(line: &str) -> Option<usize> {
    let content = line.trim_ascii_start();
    (!content.is_empty() && !content.starts_with('#')).then_some(line.len() - content.len())
}

fn comment(line: &str) -> Option<&str> {
    line.find(" #").map(|at| &line[at..])
}

/// The line after the value of the key in line `key`.
fn end_of_value(lines: &[String], key: usize) -> usize {
    let mut end = key + 1;
    for (at, line) in lines.iter().enumerate().skip(end).filter(|(_, line)| depth(line).is_some()) {
        let continues_list = line.trim_start().starts_with("- ") || line.trim_start().starts_with(']');
        if depth(line) <= depth(&lines[key]) && !continues_list {
            break;
        }
        end = at + 1;
    }
    end
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn edit(text: &str, value: &Value) -> anyhow::Result<String> {
        with_setting(Path::new("config.yaml"), text, "urls", value)
    }

    #[test]
    fn a_missing_key_is_added_and_json_stays_json() {
        for (text, expected) in [
            ("a: 1", "a: 1\nderp:\n  urls: []\n"),
            ("derp:\n   server:\n     urls: 1\n\n# b\nb: 1\n", "derp:\n   server:\n     urls: 1\n   urls: []\n\n# b\nb: 1\n"),
            (r#"{"z": 1, "derp": {"urls": ["x"]}}"#, r#"{"z": 1, "derp": {"urls": []}}"#),
        ] {
            assert_eq!(edit(text, &json!([])).expect(text), expected);
        }
    }

    #[test]
    fn an_edit_with_side_effects_is_refused() {
        for text in ["derp: {urls: [x]}", "derp: &d\n  urls: [x]\nb: *d", "DERP:\n  urls: [x]", "derp.urls: [x]", "derp: 1", "["]
        {
            assert!(edit(text, &json!([])).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn every_style_of_list_is_replaced_and_comments_stay(
            old in r"( \[a\]( # c)?\n|( # c)?\n(  - a( # c)?\n(# c\n|\n)?){0,3}|\n(    - a( # c)?\n){1,3}| \[\n    a, # c\n   \]\n)",
            new in prop::collection::vec("[ -\"$-~ä]{0,9}", 0..3),
            newline in "\r?\n",
        ) {
            let tail = "\n  # c\n  paths: []\nurls: 1\n".replace('\n', &newline);
            let text = format!("---\nderp: # c\n  urls:{old}").replace('\n', &newline) + &tail;
            let edited = edit(&text, &json!(new)).expect("editable");
            prop_assert_eq!(edited.matches("# c").count(), text.matches("# c").count());
            prop_assert!(edited.ends_with(&tail));
        }
    }
}
