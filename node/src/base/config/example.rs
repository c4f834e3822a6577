//! Generates the example configuration file from the sections' declarations.

use super::{Declaration, Field};

/// Renders the section called `name` for the example file. An empty name renders the whole file.
pub(crate) fn example(name: &str, section: &Declaration) -> String {
    let mut lines = Vec::new();
    write_section(&mut lines, name, section);
    lines.join("\n") + "\n"
}

fn write_section(lines: &mut Vec<String>, path: &str, section: &Declaration) {
    let defaults = (section.defaults)().expect("defaults are TOML");
    // An optional section is commented out, and its description precedes its header.
    let off = if section.optional { "# " } else { "" };
    let at = lines.len();
    lines.extend(section.text.iter().map(|text| format!("#{text}")));
    if !path.is_empty() {
        lines.insert(if section.optional { lines.len() } else { at }, format!("{off}[{path}]"));
    }
    for field in section.fields {
        if path.is_empty() {
            lines.push(String::new());
        }
        let range = format!("{} to {}", field.range.start(), field.range.end());
        lines.extend(field.text.iter().map(|text| format!("#{}", text.replace("{range}", &range))));
        if field.example.starts_with("[[") {
            // An array of tables cannot be extended once it is assigned, not even an empty one.
            lines.extend(field.example.lines().map(|line| format!("# {line}")));
        } else {
            lines.push(format!("{off}{} = {}", field.name, shown(field, defaults.get(field.name))));
        }
    }
    for (name, inner) in section.sections {
        lines.push(String::new());
        let path = if path.is_empty() { (*name).to_owned() } else { format!("{path}.{name}") };
        write_section(lines, &path, inner);
    }
}

/// The default, or an example where there is none.
fn shown(field: &Field, default: Option<&toml::Value>) -> String {
    match default {
        Some(default) if field.example.is_empty() => default.to_string(),
        Some(toml::Value::String(_)) => toml::Value::from(field.example).to_string(),
        _ => field.example.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Declared, section};
    use super::*;

    section! {
        /// A door.
        struct Door {
            /// Where it is.
            place: String, example: "left";
            /// How wide, {range}.
            width: u8 = 2, range: 1..=3;
            r#static: bool = false;
            [bell]: Option<Bell>;
        }
    }

    section! {
        /// A bell at the door.
        struct Bell {
            /// How loud.
            volume: f64 = 0.5;
        }
    }

    #[test]
    fn every_fact_of_a_declaration_is_told() {
        let wanted = "[door]\n# A door.\n# Where it is.\nplace = \"left\"\n# How wide, 1 to 3.\nwidth = 2\nstatic = false\n\n\
                      # A bell at the door.\n# [door.bell]\n# How loud.\n# volume = 0.5\n";
        assert_eq!(example("door", &Door::DECLARATION), wanted);
    }
}
