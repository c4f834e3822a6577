//! How an option is declared: once, beside its owner.

use std::ops::RangeInclusive;

use serde::Serialize;

use super::Check;

/// Declares a section of the file. A line says all there is to say about an option: name, type,
/// default (left out: empty), and the facts of [`Field`] that differ from [`Field::PLAIN`]. The
/// comment above it is what the example file tells. A size or a rate names its parser in `causeway_proto::units`.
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
        /// As it stands in the file. What is left out has its default; an unknown field is refused.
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

/// Something that `section!` declares.
pub trait Declared {
    /// Everything that is said of it.
    const DECLARATION: Declaration;
}

impl<T: Declared> Declared for Option<T> {
    const DECLARATION: Declaration = Declaration { optional: true, ..T::DECLARATION };
}

/// What becomes of a section.
pub trait Section: Declared + Serialize {
    /// What its owner works with.
    type Settings;

    /// Tells `check` what is wrong; such a field gets a harmless value.
    fn settings(&self, check: &mut Check) -> Self::Settings;

    /// Takes out what may not be shown. Secrets stand in files of their own, but a URL may hold some.
    fn redact(&mut self) {}
}

/// All that is said of a section.
#[derive(Debug, Clone, Copy)]
pub struct Declaration {
    /// What the example file says of it as a whole, line by line.
    pub text: &'static [&'static str],
    /// Its fields, in order.
    pub fields: &'static [Field],
    /// The sections inside, by name.
    pub sections: &'static [(&'static str, Self)],
    /// It may be absent, which is something else than all of its defaults.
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

/// What is said of an option, beside its type and its default.
#[derive(Debug, Clone)]
pub struct Field {
    /// Its name in the file.
    pub name: &'static str,
    /// What the example file says of it, line by line; `{range}` stands for the range.
    pub text: &'static [&'static str],
    /// The least and the greatest number that it takes.
    pub range: RangeInclusive<u64>,
    /// A running node takes up a change.
    pub live: bool,
    /// What the example file shows where a default would be none.
    pub example: &'static str,
}

impl Field {
    /// Takes any value, and is shown with its default.
    pub const PLAIN: Self = Self { name: "", text: &[], range: 0..=u64::MAX, live: false, example: "" };
}

/// An identifier without the mark of one that is a keyword as well.
pub(crate) const fn plain(identifier: &str) -> &str {
    match identifier.as_bytes() {
        [b'r', b'#', ..] => identifier.split_at(2).1,
        _ => identifier,
    }
}

impl Check {
    /// Checks the section of that name: first the ranges, then as its owner does.
    pub fn section<S: Section>(&mut self, name: &str, section: &S) -> S::Settings {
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
