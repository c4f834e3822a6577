//! Parses YAML into a tree that preserves duplicate keys in order, and whether a scalar was quoted. Scalars are
//! resolved as in the Go package `gopkg.in/yaml.v3`. Existing tree-building libraries drop duplicate keys, and resolve
//! scalars by YAML 1.2.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

use crate::limits::{DERP_MAP_LEN_MAX, JSON_DEPTH_MAX};

/// The most bytes that aliases may add to a file. Each value counts as its text and [`VALUE_LEN`].
const EXPANSION_MAX: usize = DERP_MAP_LEN_MAX;
const VALUE_LEN: usize = 8;

/// A YAML value as written.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Yaml {
    Scalar(Scalar, String),
    List(Rc<[Self]>),
    /// Pairs of a name and a value, in order.
    Map(Rc<[(Self, Self)]>),
}

/// The type that a scalar resolves to when no particular type is expected.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Scalar {
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    Text,
}

impl Yaml {
    /// The value's type, for error messages.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Scalar(Scalar::Null, _) => "null",
            Self::Scalar(Scalar::Bool(_), _) => "a boolean",
            Self::Scalar(Scalar::Integer(_) | Scalar::Float(_), _) => "a number",
            Self::Scalar(Scalar::Text, _) => "a string",
            Self::List(_) => "a list",
            Self::Map(_) => "a mapping",
        }
    }

    pub(crate) const fn is_null(&self) -> bool {
        matches!(self, Self::Scalar(Scalar::Null, _))
    }
}

/// What a file holds.
pub(crate) struct File {
    /// The first document; `None` if there is none.
    pub(crate) document: Option<Yaml>,
    /// Whether further documents follow. They are ignored.
    pub(crate) has_more: bool,
}

/// Reads a file.
///
/// # Errors
/// A sentence that names the line.
pub(crate) fn read(text: &str) -> Result<File, String> {
    read_documents(text).map_err(|problem| with_lookalike_hint(text, problem))
}

/// Appends a hint to `problem` about the first character outside comments that only looks like a quote or a space. YAML treats it
/// as part of a word, so the resulting error is often on another line.
pub(crate) fn with_lookalike_hint(text: &str, problem: String) -> String {
    let mut lines = text.lines().map(|line| line.split('#').next().unwrap_or_default()).zip(1..);
    match lines.find_map(|(line, number)| crate::text::lookalike_in(number, line)) {
        Some(hint) => format!("{problem}; {hint}"),
        None => problem,
    }
}

fn read_documents(text: &str) -> Result<File, String> {
    let is_forbidden = |c: &char| c.is_control() && !matches!(c, '\t' | '\r' | '\u{85}') || matches!(c, '\u{fffe}' | '\u{ffff}');
    if let Some((found, line)) = text.lines().zip(1..).find_map(|(text, line)| Some((text.chars().find(is_forbidden)?, line))) {
        return Err(format!("is not YAML: the control character U+{:04X} is not escaped on line {line}", u32::from(found)));
    }
    let mut reader = Reader { events: Parser::new_from_str(text), anchors: HashMap::new(), expansion: 0, line: 1 };
    let mut document = None;
    loop {
        match reader.next()? {
            Event::DocumentStart(_) if document.is_some() => return Ok(File { document, has_more: true }),
            Event::DocumentStart(_) => {
                let first = reader.next()?;
                document = Some(reader.value(first, 0)?.0);
            }
            Event::StreamEnd => return Ok(File { document, has_more: false }),
            _ => {}
        }
    }
}

struct Reader<'a> {
    events: Parser<'a, StrInput<'a>>,
    /// Values that aliases may repeat, with their sizes.
    anchors: HashMap<usize, (Yaml, usize)>,
    /// The bytes that aliases have added.
    expansion: usize,
    /// The line of the last parser event.
    line: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, String> {
        match self.events.next_event() {
            Some(Ok((event, span))) => {
                self.line = span.start.line();
                Ok(event)
            }
            Some(Err(error)) => Err(format!("is not YAML: {} on line {}", error.info(), error.marker().line())),
            None => Ok(Event::StreamEnd),
        }
    }

    /// The value that begins with `first`, and its size in bytes.
    fn value(&mut self, first: Event<'a>, depth: usize) -> Result<(Yaml, usize), String> {
        if depth > JSON_DEPTH_MAX {
            return Err(format!("is nested too deeply: the limit is {JSON_DEPTH_MAX} levels"));
        }
        let (value, size, anchor) = match first {
            Event::Scalar(text, style, anchor, tag) => {
                let tag = tag.filter(|tag| tag.is_yaml_core_schema()).map(|tag| tag.suffix.clone());
                let is_text = tag.as_deref().map_or(style != ScalarStyle::Plain, |tag| tag == "str");
                let meaning = if is_text { Scalar::Text } else { meaning(&text) };
                let size = VALUE_LEN + text.len();
                (Yaml::Scalar(meaning, text.into_owned()), size, anchor)
            }
            Event::SequenceStart(anchor, _) => {
                let (list, size) = self.list(depth)?;
                (Yaml::List(list.into()), size, anchor)
            }
            Event::MappingStart(anchor, _) => {
                let (map, size) = self.map(depth)?;
                (Yaml::Map(map.into()), size, anchor)
            }
            Event::Alias(anchor) => {
                let known = self.anchors.get(&anchor).cloned();
                let (value, size) = known.ok_or("has a recursive alias")?;
                self.expansion += size;
                if self.expansion > EXPANSION_MAX {
                    return Err(format!(
                        "is too large after alias expansion on line {}: the limit is {} MiB",
                        self.line,
                        EXPANSION_MAX >> 20
                    ));
                }
                return Ok((value, size));
            }
            _ => return Err("is not YAML: a value is missing".to_owned()),
        };
        if anchor != 0 {
            self.anchors.insert(anchor, (value.clone(), size));
        }
        Ok((value, size))
    }

    fn list(&mut self, depth: usize) -> Result<(Vec<Yaml>, usize), String> {
        let (mut list, mut size) = (Vec::new(), VALUE_LEN);
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok((list, size)),
                first => {
                    let (value, more) = self.value(first, depth + 1)?;
                    list.push(value);
                    size += more;
                }
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<(Vec<(Yaml, Yaml)>, usize), String> {
        let (mut map, mut merged, mut size) = (Vec::new(), None, VALUE_LEN);
        loop {
            let (is_merge, (name, len)) = match self.next()? {
                Event::MappingEnd => break,
                first => {
                    (matches!(&first, Event::Scalar(text, ScalarStyle::Plain, ..) if text == "<<"), self.value(first, depth + 1)?)
                }
            };
            let (line, first) = (self.line, self.next()?);
            let (is_alias, (value, more)) = (matches!(first, Event::Alias(_)), self.value(first, depth + 1)?);
            size += len + more;
            match value {
                value if !is_merge => map.push((name, value)),
                _ if merged.is_some() => return Err(format!("has a second `<<` on line {line}: write `<<: [*a, *b]`")),
                Yaml::List(sources) if !is_alias => merged = Some((line, sources)),
                source => merged = Some((line, Rc::from([source]))),
            }
        }
        let Some((line, sources)) = merged else { return Ok((map, size)) };
        // The mapping's own names win, and then those of earlier sources.
        let text = |(name, _): &(Yaml, Yaml)| if let Yaml::Scalar(_, text) = name { Some(text.clone()) } else { None };
        let mut names: HashSet<_> = map.iter().map(text).collect();
        for source in sources.iter() {
            let Yaml::Map(pairs) = source else {
                return Err(format!("merges {} on line {line}: expected mappings", source.name()));
            };
            map.extend(pairs.iter().filter(|pair| !names.contains(&text(pair))).cloned());
            names.extend(pairs.iter().map(text));
        }
        Ok((map, size))
    }
}

/// Resolves the type of an unquoted scalar.
fn meaning(text: &str) -> Scalar {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Scalar::Null,
        "true" | "True" | "TRUE" => return Scalar::Bool(true),
        "false" | "False" | "FALSE" => return Scalar::Bool(false),
        ".nan" | ".NaN" | ".NAN" => return Scalar::Float(f64::NAN),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => return Scalar::Float(f64::INFINITY),
        "-.inf" | "-.Inf" | "-.INF" => return Scalar::Float(f64::NEG_INFINITY),
        _ => {}
    }
    let plain = text.replace('_', "");
    if let Some(number) = integer(&plain) {
        return Scalar::Integer(number);
    }
    let is_decimal = plain.bytes().any(|byte| byte.is_ascii_digit())
        && plain.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    match plain.parse() {
        Ok(number) if is_decimal => Scalar::Float(number),
        _ => Scalar::Text,
    }
}

/// Parses an integer with Go's prefixes. A leading 0 means octal.
fn integer(plain: &str) -> Option<i128> {
    let unsigned = plain.strip_prefix(['+', '-']).unwrap_or(plain);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', _, ..] => (8, &unsigned[1..]),
        _ => (10, unsigned),
    };
    // Beyond 64 bits it is a floating-point number.
    let number = digits.bytes().all(|byte| byte.is_ascii_alphanumeric()).then(|| u64::from_str_radix(digits, radix).ok())??;
    Some(if plain.starts_with('-') { -i128::from(number) } else { i128::from(number) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scalars_mean_what_go_takes_them_for() {
        for (text, number) in [
            ("900", 900),
            ("+7", 7),
            ("-1", -1),
            ("9_00", 900),
            ("0x384", 900),
            ("0o17", 15),
            ("017", 15),
            ("0b101", 5),
            ("0", 0),
            ("18446744073709551615", i128::from(u64::MAX)),
        ] {
            assert_eq!(meaning(text), Scalar::Integer(number), "{text}");
        }
        for (text, number) in
            [("0900", 900.0), ("1e3", 1000.0), (".5", 0.5), ("-5.", -5.0), ("18446744073709551616", 18_446_744_073_709_551_616.0)]
        {
            assert_eq!(meaning(text), Scalar::Float(number), "{text}");
        }
        for text in ["yes", "inf", "nan", "infinity", "192.0.2.1", "2001:db8::1", "2024-01-01", "0x", "+-1", "e", "900a", "é"] {
            assert_eq!(meaning(text), Scalar::Text, "{text}");
        }
    }

    #[test]
    fn aliases_are_followed_but_not_without_end() {
        let read = |text: &str| read(text).map(|file| file.document);
        let text = |text: &str| Yaml::Scalar(Scalar::Text, text.to_owned());
        let one = || Yaml::Scalar(Scalar::Integer(1), "1".to_owned());
        let merged = read("a: &x {k: 1, l: 1}\nb:\n  <<: *x\n  l: o\n").expect("YAML");
        let pair = |name: &str, value| (text(name), value);
        let (x, b) = (vec![pair("k", one()), pair("l", one())], vec![pair("l", text("o")), pair("k", one())]);
        assert_eq!(merged, Some(Yaml::Map([pair("a", Yaml::Map(x.into())), pair("b", Yaml::Map(b.into()))].into())));
        assert!(read("a: &a [*a]").is_err());
        let mut bomb = "a0: &a0 [x]\n".to_owned();
        for level in 1..30 {
            bomb.push_str(&format!("a{level}: &a{level} [{0}, {0}, {0}, {0}]\n", format_args!("*a{}", level - 1)));
        }
        let long = format!("a: &a {}\nb: [{}]", "x".repeat(10_000), "*a,".repeat(500));
        assert!([bomb, long].iter().all(|text| read(text).is_err_and(|why| why.contains("after alias expansion on line"))));
        assert_eq!(read("{<<: [{a: 1, b: 1}, {b: 2, c: 2}], a: 0}"), read("{a: 0, b: 1, c: 2}"));
        assert_ne!(read("{'<<': {a: 1}}"), read("{a: 1}"));
        assert!(
            ["<<: 1", "<<: [1]", "{<<: {}, <<: {}}", "a: &a [{}]\n<<: *a", "a: \"\u{9c}\""]
                .iter()
                .all(|text| read(text).is_err())
        );
        assert!(read(&"[".repeat(40)).is_err_and(|why| why.contains("nested too deep")));
        assert!(read("a: [").is_err_and(|why| why.contains("is not YAML") && why.contains("line")));
        assert_eq!(read(""), Ok(None));
    }
}
