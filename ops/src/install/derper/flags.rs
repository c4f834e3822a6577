//! The command line of an upstream derper: every flag with its default, parsed as Go's flag package does.

use std::collections::BTreeMap;
use std::time::Duration;

use super::command_line::Reader;
use super::known::Kind;
pub(crate) use super::known::known_flags;
use super::mappings::Mappings;

/// A parsed derper command line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    given: BTreeMap<&'static str, String>,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) mappings: Mappings,
    /// The flags come from the `DERP_*` variables of a derper image.
    pub(super) is_from_image: bool,
    /// The node replaces derper inside its container, as an unprivileged user.
    pub(super) is_in_container: bool,
}

impl Flags {
    /// Parses a command line, with or without the program's name: `-flag`, `--flag`, `-flag=value`, `-flag value`; the last one wins.
    ///
    /// # Errors
    /// A message that names the argument that derper would reject.
    pub(crate) fn parse(arguments: &[String]) -> Result<Self, String> {
        Self::parse_with(arguments, BTreeMap::new())
    }

    /// Parses the arguments and the environment of the container that this process runs in.
    pub(crate) fn of_container(arguments: &[String], variables: BTreeMap<String, String>) -> Result<Self, String> {
        Ok(Self { is_in_container: true, ..Self::parse_with(arguments, variables)? })
    }

    fn parse_with(arguments: &[String], variables: BTreeMap<String, String>) -> Result<Self, String> {
        let mut given = BTreeMap::new();
        let Reader { flags, variables, mappings, is_from_image } = Reader::read(arguments, variables)?;
        let mut arguments = flags.iter();
        while let Some(argument) = arguments.next() {
            if argument.starts_with('$') {
                return Err(unknown_variable(argument));
            }
            let named = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
            let Some(named) = named.filter(|named| !named.is_empty() && !named.starts_with(['-', '='])) else {
                return Err(format!(
                    "{argument:?} is not a flag: derper accepts only flags, such as -hostname derp.example.com; `ps -o args= \
                     -C derper` prints those of a running derper"
                ));
            };
            let (name, value) = named.split_once('=').map_or((named, None), |(name, value)| (name, Some(value.to_owned())));
            let Some(flag) = known_flags().find(|flag| flag.name == name) else {
                return Err(format!("-{name}: derper has no such flag"));
            };
            let value = match (value, flag.kind) {
                (Some(value), _) => value,
                (None, Kind::Bool) => "true".to_owned(),
                (None, _) => arguments.next().cloned().ok_or_else(|| format!("-{name}: missing value"))?,
            };
            if value.starts_with('$') || value.contains("${") {
                return Err(format!("-{name}: {}", unknown_variable(&value)));
            }
            if !fits(flag.kind, &value) {
                return Err(format!("-{name}: {value:?} is not {}", wanted(flag.kind)));
            }
            given.insert(flag.name, value);
        }
        Ok(Self { given, variables, mappings, is_from_image, is_in_container: false })
    }

    /// An environment variable that accompanies the command line.
    #[must_use]
    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// The value that was given, if any.
    #[must_use]
    pub(crate) fn given(&self, name: &str) -> Option<&str> {
        self.given.get(name).map(String::as_str)
    }

    /// The effective value: the given one, or else the default.
    ///
    /// # Panics
    /// There is no such flag.
    #[must_use]
    pub(crate) fn text(&self, name: &str) -> &str {
        let default = || known_flags().find(|flag| flag.name == name).expect("a flag of the table").default;
        self.given(name).unwrap_or_else(default)
    }

    /// The value of a boolean flag.
    #[must_use]
    pub(crate) fn is_on(&self, name: &str) -> bool {
        parse_bool(self.text(name)).unwrap_or(false)
    }
}

fn unknown_variable(text: &str) -> String {
    format!("{text:?} contains a variable that only the shell or the unit file can expand: pass its value")
}

fn fits(kind: Kind, value: &str) -> bool {
    match kind {
        Kind::Text => true,
        Kind::Bool => parse_bool(value).is_some(),
        Kind::Int => parse_int(value).is_some(),
        Kind::Float => parse_float(value).is_some(),
        Kind::Duration => parse_duration(value).is_some(),
    }
}

const fn wanted(kind: Kind) -> &'static str {
    match kind {
        Kind::Text => "text",
        Kind::Bool => "true or false (with -flag=false, not -flag false)",
        Kind::Int => "an integer",
        Kind::Float => "a number",
        Kind::Duration => "a duration, such as 15s or 10m0s",
    }
}

fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

/// Parses an integer as Go's flag package does, with base prefixes such as `0x`, and `_` between digits.
#[must_use]
pub(crate) fn parse_int(text: &str) -> Option<i64> {
    let (sign, digits) = text.strip_prefix('-').map_or(("", text.strip_prefix('+').unwrap_or(text)), |digits| ("-", digits));
    let digits = digits.to_ascii_lowercase();
    let radix_of = |prefix: &str| digits.strip_prefix(prefix).map(str::to_owned);
    let (radix, digits) = match (radix_of("0x"), radix_of("0b"), radix_of("0o"), radix_of("0")) {
        (Some(hex), ..) => (16, hex),
        (_, Some(binary), ..) => (2, binary),
        (_, _, Some(octal), _) => (8, octal),
        (_, _, _, Some(octal)) if !octal.is_empty() => (8, octal),
        _ => (10, digits),
    };
    let is_good = !digits.ends_with('_') && !digits.contains("__") && (radix != 10 || !digits.starts_with('_'));
    let digits = digits.replace('_', "");
    let is_good = is_good && digits.chars().all(|digit| digit.is_digit(radix));
    i64::from_str_radix(&format!("{sign}{digits}"), radix).ok().filter(|_| is_good)
}

/// A number, or `Inf` with or without a sign.
#[must_use]
pub(crate) fn parse_float(text: &str) -> Option<f64> {
    text.parse().ok()
}

/// Parses a Go duration: numbers with units (`1h2m3.5s`), or `0`.
#[must_use]
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    let text = text.strip_prefix('+').unwrap_or(text);
    // Unlike Go, humantime needs a digit before a point, and accepts spaces and further units.
    let duration = humantime::parse_duration(&format!("{}{text}", if text.starts_with('.') { "0" } else { "" })).ok();
    duration.filter(|_| text.chars().all(|c| c.is_ascii_digit() || ".nuµmsh".contains(c)))
}

#[cfg(test)]
mod tests {
    use super::super::known::VARIABLES;
    use super::*;

    fn parse(arguments: &[&str]) -> Result<Flags, String> {
        Flags::parse(&arguments.iter().map(|argument| (*argument).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn flags_are_taken_in_every_form_of_go_and_the_last_one_wins() {
        let flags =
            parse(&["-a", ":8443", "--hostname=relay.test", "-stun=false", "--verify-clients", "-a=:9443"]).expect("valid");
        assert_eq!((flags.text("a"), flags.text("hostname")), (":9443", "relay.test"));
        assert!(!flags.is_on("stun") && flags.is_on("verify-clients") && flags.is_on("derp") && !flags.is_on("dev"));
        assert_eq!((flags.given("http-port"), flags.text("http-port")), (None, "80"));
        assert_eq!(flags.given.keys().copied().collect::<Vec<_>>(), ["a", "hostname", "stun", "verify-clients"]);
    }

    #[test]
    fn what_derper_refuses_is_refused_and_named() {
        for (arguments, named) in [
            (&["-no-such"][..], "-no-such"),
            (&["relay.test"], "relay.test"),
            (&["-stun", "false"], "false"),
            (&["-stun=maybe"], "maybe"),
            (&["-http-port", "many"], "many"),
            (&["-hostname"], "missing"),
            (&["-tcp-user-timeout=15"], "15s"),
            (&["---a"], "---a"),
            (&["-=x"], "-=x"),
            (&["-hostname", "${HOST}"], "pass its value"),
        ] {
            let error = parse(arguments).expect_err("refused");
            assert!(error.contains(named), "{arguments:?}: {error}");
        }
    }

    /// The rows of a table in the documentation: each flag or variable, and what it maps to.
    fn rows<'a>(page: &'a str, heading: &str) -> Vec<(&'a str, &'a str)> {
        let table = page.split(heading).nth(1).and_then(|rest| rest.split("\n## ").next()).expect("the page has the table");
        table.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` | ")).collect()
    }

    #[test]
    fn the_page_has_a_row_for_every_flag_and_variable_and_names_only_fields_that_exist() {
        const EXAMPLE: &str = include_str!("../../../../node/config.example.toml");
        let page = causeway_test_support::document("docs/operations/from-derper.md");
        let (flags, variables) = (rows(&page, "\n## Flags\n"), rows(&page, "\n## Environment variables\n"));
        let names: Vec<&str> = flags.iter().filter_map(|(name, _)| name.strip_prefix('-')).collect();
        let known: std::collections::BTreeSet<&str> = known_flags().map(|flag| flag.name).collect();
        assert_eq!(names, Vec::from_iter(known), "the flags, in order");
        assert_eq!(variables.iter().map(|(name, _)| *name).collect::<Vec<_>>(), VARIABLES, "the variables, in order");
        let mut fields = 0;
        for (name, said) in flags.iter().chain(&variables) {
            let quoted = said.split('`').skip(1).step_by(2);
            let paths = quoted.filter_map(|word| word.split([' ', '=']).next()).filter_map(|word| word.split_once('.'));
            for (section, field) in paths {
                let body = EXAMPLE.split(&format!("\n[{section}]\n")).nth(1).and_then(|rest| rest.split("\n[").next());
                let is_there = |line: &str| line.trim_start_matches("# ").starts_with(&format!("{field} = "));
                let is_section = EXAMPLE.contains(&format!("[{section}.{field}]"));
                assert!(is_section || body.is_some_and(|body| body.lines().any(is_there)), "{name}: no field {section}.{field}");
                fields += 1;
            }
        }
        assert!(fields > 25, "{fields}");
    }

    #[test]
    fn times_and_numbers_of_go() {
        for (text, ms) in
            [("10m0s", 600_000), ("15s", 15_000), ("1.5s", 1_500), ("1h2m3s", 3_723_000), ("250ms", 250), ("+.5s", 500), ("0", 0)]
        {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for wrong in ["", "5", "s", "5 s", "5d", "-5s"] {
            assert_eq!(parse_duration(wrong), None, "{wrong}");
        }
        assert_eq!(parse_float("+Inf"), Some(f64::INFINITY));
        for (text, number) in
            [("443", 443), ("0x1bb", 443), ("0o17", 15), ("017", 15), ("0b11", 3), ("1_000", 1000), ("-1", -1), ("+0", 0)]
        {
            assert_eq!(parse_int(text), Some(number), "{text}");
        }
        for wrong in ["", "-", "4 43", "08", "1__0", "1_", "_1", "0x", "0x-1", "443.0", "9223372036854775808"] {
            assert_eq!(parse_int(wrong), None, "{wrong}");
        }
    }
}
