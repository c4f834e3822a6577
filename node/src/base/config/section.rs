//! The `section!` macro, which declares each configuration option once, in the module that uses it.

use std::ops::RangeInclusive;

use serde::Serialize;

use super::Check;

/// Declares a section of the file. Each line defines one option: its name, type and default (empty if omitted), and the
/// properties of [`Field`] that differ from [`Field::PLAIN`]. The comment above it goes into the example file. A size
/// or a rate names its parser in `causeway_proto::units`.
macro_rules! section {
    (
        $(#[doc = $about:literal])*
        $vis:vis struct $name:ident {
            $(
                $(#[doc = $text:literal])*
                $(#[serde(deserialize_with = $parser:literal)])?
                $field:ident: $type:ty $(= $default:expr)? $(, $fact:ident: $value:expr)*;
            )*
            $([$inner:ident]: $section:ty;)*
        }
    ) => {
        /// The section as written in the file. Omitted fields have their defaults, and unknown ones are errors.
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        $vis struct $name {
            $($(#[serde(deserialize_with = $parser)])? $vis $field: $type,)*
            $($vis $inner: $section,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self {
                    $($field: $crate::base::config::section!(@default $($default)?),)*
                    $($inner: Default::default(),)*
                }
            }
        }

        impl $crate::base::config::Declared for $name {
            const DECLARATION: $crate::base::config::Declaration = $crate::base::config::Declaration {
                text: &[$($about),*],
                fields: &[$($crate::base::config::Field {
                    name: $crate::base::config::plain(stringify!($field)),
                    text: &[$($text),*],
                    $($fact: $value,)*
                    ..$crate::base::config::Field::PLAIN
                }),*],
                sections: &[$((stringify!($inner), <$section as $crate::base::config::Declared>::DECLARATION)),*],
                optional: false,
                defaults: || toml::Table::try_from(Self::default()),
            };
        }
    };
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}
pub(crate) use section;

/// A section that `section!` has declared.
pub trait Declared {
    /// The section's metadata.
    const DECLARATION: Declaration;
}

impl<T: Declared> Declared for Option<T> {
    const DECLARATION: Declaration = Declaration { optional: true, ..T::DECLARATION };
}

/// Validates a section and converts it to settings.
pub(crate) trait Section: Declared + Serialize {
    /// The validated settings.
    type Settings;

    /// Validates the section. Problems go to `check`, and an invalid field gets a harmless value.
    fn settings(&self, check: &mut Check) -> Self::Settings;

    /// Redacts secrets. Most are kept in separate files, but a URL may contain some.
    fn redact(&mut self) {}
}

/// The metadata of a section.
#[derive(Debug, Clone, Copy)]
pub struct Declaration {
    /// The section's description in the example file, line by line.
    pub text: &'static [&'static str],
    /// Its fields, in order.
    pub fields: &'static [Field],
    /// The sections inside, by name.
    pub sections: &'static [(&'static str, Self)],
    /// Whether the section may be absent, which differs from being present with all defaults.
    pub optional: bool,
    /// Its fields with their defaults.
    pub defaults: fn() -> Result<toml::Table, toml::ser::Error>,
}

impl Declaration {
    /// The field at a path such as `tls.acme.directory`.
    #[must_use]
    pub fn field(&self, path: &str) -> Option<&'static Field> {
        match path.split_once('.') {
            Some((name, rest)) => self.sections.iter().find(|(section, _)| *section == name)?.1.field(rest),
            None => self.fields.iter().find(|field| field.name == path),
        }
    }
}

/// The metadata of an option, apart from its type and default.
#[derive(Debug, Clone)]
pub struct Field {
    /// Its name in the file.
    pub name: &'static str,
    /// The option's description in the example file, line by line. `{range}` is replaced by the range.
    pub text: &'static [&'static str],
    /// The range of valid numbers.
    pub range: RangeInclusive<u64>,
    /// Whether a reload applies a change.
    pub live: bool,
    /// The value that the example file shows if there is no useful default.
    pub example: &'static str,
}

impl Field {
    /// The default properties: the option accepts any value, needs a restart to change, and is shown with its default.
    pub const PLAIN: Self = Self { name: "", text: &[], range: 0..=u64::MAX, live: false, example: "" };
}

/// Strips the `r#` prefix of a raw identifier.
pub(crate) const fn plain(identifier: &str) -> &str {
    match identifier.as_bytes() {
        [b'r', b'#', ..] => identifier.split_at(2).1,
        _ => identifier,
    }
}

impl Check {
    /// Validates the section called `name`: first the ranges, and then the section's own checks.
    pub(crate) fn section<S: Section>(&mut self, name: &str, section: &S) -> S::Settings {
        match toml::Table::try_from(section) {
            Ok(values) => self.ranges(name, S::DECLARATION.fields, &values),
            Err(error) => self.wrong(name, error.to_string()),
        }
        section.settings(self)
    }

    fn ranges(&mut self, section: &str, fields: &[Field], values: &toml::Table) {
        for Field { name, range, .. } in fields {
            let number = values.get(*name).and_then(toml::Value::as_integer).and_then(|number| u64::try_from(number).ok());
            if let Some(number) = number.filter(|number| !range.contains(number)) {
                let message = format!("{number} is out of range: expected {} to {}", range.start(), range.end());
                self.wrong(&format!("{section}.{name}"), message);
            }
        }
    }
}
