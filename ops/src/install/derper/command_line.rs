//! Extracts a derper's command line from pasted text: a unit file, a Compose file, a script or a shell history. The input may be
//! separate words or a single string.

use std::collections::BTreeMap;
use std::path::Path;

use super::image;
use super::mappings::Mappings;

/// The key that precedes the command in a unit file.
const UNIT_KEY: &str = "ExecStart=";

/// The keys that precede the command in a Compose file, a Kubernetes manifest or a Dockerfile.
const CONTAINER_KEYS: [&str; 5] = ["entrypoint:", "command:", "args:", "ENTRYPOINT ", "CMD "];

/// Options of `docker run` that take no value; all others do.
const CONTAINER_SWITCHES: [&str; 9] =
    ["--detach", "--init", "--interactive", "--no-healthcheck", "--privileged", "--publish-all", "--read-only", "--rm", "--tty"];

/// The most bytes that variables may add, and how deeply they may refer to each other.
const EXPANSION_MAX: usize = 1 << 20;
const NESTING_MAX: usize = 16;

/// The flags, variables and container settings found in pasted text.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// The words after the program's name.
    pub(super) flags: Vec<String>,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) mappings: Mappings,
    /// There is no command, so the flags are those that a derper image derives from its variables.
    pub(super) is_from_image: bool,
}

impl Reader {
    /// Finds the flags, either in words that a shell has split or in a single string.
    ///
    /// # Errors
    /// If the text runs a container whose image sets the flags, so that they cannot be determined.
    pub(super) fn read(pasted: &[String], variables: BTreeMap<String, String>) -> Result<Self, String> {
        let mut read = Self { variables, ..Self::default() };
        let mut words = match pasted {
            [text] if text.contains(char::is_whitespace) => read.command_in(text),
            words => words.iter().map(|word| word.replace(is_typographic_quote, "")).collect(),
        };
        if words.first().is_some_and(|first| !first.starts_with(is_dash)) {
            read.leave_out_container(&mut words)?;
            read.leave_out_program(&mut words);
        }
        if image::is_configured(&read.variables) {
            image::add_defaults(&mut read.variables);
            read.is_from_image = words.is_empty();
        }
        read.flags = if read.is_from_image {
            image::flags(&read.variables)
        } else {
            let mut room = EXPANSION_MAX;
            let filled = words.iter().map(|word| read.expand_word(word, &mut room)).collect::<Result<Vec<_>, _>>()?;
            filled.iter().flatten().map(|word| with_plain_dash(word)).collect()
        };
        Ok(read)
    }

    /// The words of the command in a text, which may be a whole file.
    fn command_in(&mut self, text: &str) -> Vec<String> {
        let text = text.replace(is_typographic_quote, "\"").replace("\\\r\n", " ").replace("\\\n", " ");
        let whole = text.trim();
        if whole.lines().count() == 1 && after_key(whole).is_none() {
            // Skip a shell prompt, and stop at the first shell operator or redirection.
            let words = split(whole.trim_start_matches(['#', '$', ' ']));
            return words.into_iter().take_while(|word| !is_shell_operator(word)).collect();
        }
        let lines = || text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
        let has_key = lines().any(|line| after_key(line.trim()).is_some());
        let is_compose = lines().any(|line| ["image:", "build:"].iter().any(|key| line.trim().starts_with(key)));
        let (mut words, mut key_indent, mut list) = (Vec::new(), None, "");
        for line in lines() {
            let (bare, indent) = (line.trim(), line.len() - line.trim_start().len());
            if let Some(rest) = after_key(bare) {
                if bare.starts_with(UNIT_KEY) {
                    // The last `ExecStart` wins.
                    words.clear();
                }
                words.extend(split(rest));
                key_indent = Some(indent);
                continue;
            }
            key_indent = key_indent.filter(|key| indent > *key || indent == *key && bare.starts_with("- "));
            let item = bare.strip_prefix("- ");
            let items = match (item, bare.split_once(':')) {
                (Some(item), _) => item,
                (None, Some((key, inline))) => {
                    list = key;
                    inline.trim()
                }
                (None, None) => "",
            };
            if is_compose && matches!(list, "ports" | "volumes") {
                split(items)
                    .iter()
                    .take(if item.is_some() { 1 } else { usize::MAX })
                    .for_each(|item| self.mappings.add(list, item));
            }
            let bare = item.unwrap_or(bare);
            if !self.set(bare) && (key_indent.is_some() || !(has_key || is_compose)) {
                words.extend(split(bare));
            }
        }
        words
    }

    /// Records the variables that a line sets, as `NAME=VALUE` or in the syntax of unit files, scripts or Compose files.
    /// Returns whether it is such a line.
    fn set(&mut self, line: &str) -> bool {
        if let Some((name, value)) =
            line.split_once(": ").filter(|(name, _)| is_variable(name) && !name.contains(char::is_lowercase))
        {
            self.variables.insert(name.to_owned(), split(value).join(" "));
            return true;
        }
        let prefix = ["Environment=", "export "].into_iter().find_map(|prefix| line.strip_prefix(prefix));
        let words = split(prefix.unwrap_or(line));
        let is_set = !words.is_empty() && words.iter().all(|word| assignment(word).is_some());
        if is_set {
            self.variables.extend(words.iter().filter_map(|word| assignment(word)));
        }
        is_set
    }

    /// Removes `docker run`, its options and the image from `words`.
    fn leave_out_container(&mut self, words: &mut Vec<String>) -> Result<(), String> {
        let runs = |two: &[String]| matches!(base_name(&two[0]), "docker" | "podman" | "nerdctl") && two[1] == "run";
        let Some(run) = words.windows(2).position(runs) else { return Ok(()) };
        words.drain(..run + 2);
        while let Some(option) = words.first().filter(|word| word.starts_with('-')) {
            let letters = option.strip_prefix('-').filter(|letters| !letters.starts_with('-'));
            let is_switch = letters.is_some_and(|letters| letters.chars().all(|letter| "ditP".contains(letter)));
            let stands_alone =
                is_switch || option.contains('=') && letters.is_none() || CONTAINER_SWITCHES.contains(&option.as_str());
            let taken: Vec<String> = words.drain(..words.len().min(if stands_alone { 1 } else { 2 })).collect();
            let option = match &taken[..] {
                [name, value] => Some((name.as_str(), value.as_str())),
                [one] => one.split_once('='),
                _ => None,
            };
            match option {
                Some(("-e" | "--env", value)) => self.variables.extend(assignment(value)),
                Some(("-p" | "--publish", value)) => self.mappings.add("ports", value),
                Some(("-v" | "--volume" | "--mount", value)) => self.mappings.add("volumes", value),
                _ => {}
            }
        }
        // Remove the image name.
        words.drain(..words.len().min(1));
        if words.is_empty() && !image::is_configured(&self.variables) {
            return Err(
                "derper's flags are set by the container image: pass the flags that it runs with; `docker top CONTAINER -o \
                 args` prints them"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Removes the program and its wrappers, such as `sudo -u derper`, `env NAME=VALUE` or `sh -c`. The program is the last
    /// candidate that is not a flag's value.
    fn leave_out_program(&mut self, words: &mut Vec<String>) {
        let inner =
            words.iter().map(|word| split(word)).find(|inner| inner.len() > 1 && inner.iter().any(|word| is_derper(word)));
        if let Some(inner) = inner {
            *words = inner;
        }
        while let Some(program) = words.iter().position(|word| is_derper(word)).filter(|_| !words[0].starts_with(is_dash)) {
            let before: Vec<String> = words.drain(..=program).collect();
            self.variables.extend(before.iter().filter_map(|word| assignment(word)));
        }
    }

    /// Expands the known variables in a word. A word that is only a variable may expand to several words.
    fn expand_word(&self, word: &str, room: &mut usize) -> Result<Vec<String>, String> {
        let filled = self.expand(word, &[], room)?;
        Ok(if word.strip_prefix('$').is_some_and(|name| self.variables.contains_key(name)) {
            split(&filled)
        } else {
            vec![filled]
        })
    }

    /// Replaces `$NAME` and `${NAME}` recursively. `inside` lists the variables that are being expanded, which are left as they
    /// are. `room` is the number of bytes that may still be added.
    fn expand(&self, text: &str, inside: &[&str], room: &mut usize) -> Result<String, String> {
        let mut parts = text.split('$');
        let mut expanded = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let bare = || part.split_at(part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len()));
            let (name, rest) = part.strip_prefix('{').and_then(|braced| braced.split_once('}')).unwrap_or_else(bare);
            let Some(value) = self.variables.get(name).filter(|_| !inside.contains(&name)) else {
                expanded.extend(["$", part]);
                continue;
            };
            let too_large = || format!("the variable {name} expands too far: the limits are 1 MiB and {NESTING_MAX} levels");
            *room = room.checked_sub(value.len()).filter(|_| inside.len() < NESTING_MAX).ok_or_else(too_large)?;
            expanded.extend([&self.expand(value, &[inside, &[name]].concat(), room)?, rest]);
        }
        Ok(expanded)
    }
}

/// Whether a word names derper, with or without a path.
#[must_use]
pub(crate) fn is_derper(word: &str) -> bool {
    let name = base_name(word);
    name == "derper" || word.contains('/') && name.starts_with("derper")
}

/// The name of a program, without its path and systemd's `ExecStart` prefixes.
fn base_name(word: &str) -> &str {
    let program = word.strip_prefix(UNIT_KEY).map_or(word, without_exec_prefixes);
    Path::new(program).file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Strips systemd's `ExecStart` prefixes, such as `-` and `@`.
fn without_exec_prefixes(program: &str) -> &str {
    program.trim_start_matches(['-', '@', ':', '+', '!', '|'])
}

/// The command that follows a known key in a line.
fn after_key(line: &str) -> Option<&str> {
    let line = line.strip_prefix("- ").unwrap_or(line);
    if let Some(rest) = line.strip_prefix(UNIT_KEY) {
        return Some(without_exec_prefixes(rest.trim()));
    }
    let rest = CONTAINER_KEYS.into_iter().find_map(|key| line.strip_prefix(key))?;
    // These are YAML's block scalar indicators: the text is on the following lines.
    Some(rest.trim()).map(|rest| if matches!(rest, ">" | ">-" | "|" | "|-") { "" } else { rest })
}

/// Splits text into shell words, or into the entries of a list in brackets.
fn split(text: &str) -> Vec<String> {
    let list = text.strip_prefix('[').and_then(|list| list.strip_suffix(']'));
    if let Some(list) = list {
        return serde_json::from_str(text).unwrap_or_else(|_| list.split(", ").flat_map(shell_words).collect());
    }
    shell_words(text)
}

fn shell_words(text: &str) -> Vec<String> {
    shlex::split(text).unwrap_or_else(|| text.split_whitespace().map(str::to_owned).collect())
}

/// Whether a word is a shell operator that ends the command or redirects its output.
fn is_shell_operator(word: &str) -> bool {
    matches!(word, "&" | "&&" | "|" | "||" | ";") || word.trim_start_matches(['1', '2', '&']).starts_with(['>', '<'])
}

fn assignment(word: &str) -> Option<(String, String)> {
    word.split_once('=').filter(|(name, _)| is_variable(name)).map(|(name, value)| (name.to_owned(), value.to_owned()))
}

fn is_variable(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Whether `c` is a typographic quote, which word processors and web pages substitute for a plain one.
const fn is_typographic_quote(c: char) -> bool {
    matches!(c, '\u{2018}'..='\u{201f}')
}

const fn is_dash(c: char) -> bool {
    matches!(c, '-' | '\u{2010}'..='\u{2015}' | '\u{2212}')
}

fn with_plain_dash(word: &str) -> String {
    if word.starts_with('-') {
        word.to_owned()
    } else {
        word.strip_prefix(is_dash).map_or(word.to_owned(), |name| format!("-{name}"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(pasted: &[String]) -> Result<Reader, String> {
        Reader::read(pasted, BTreeMap::new())
    }

    fn flags(pasted: &[&str]) -> Vec<String> {
        parse(&pasted.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>()).expect("flags").flags
    }

    #[test]
    fn whatever_was_pasted_the_flags_are_found() {
        let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
        let wanted = words("-hostname relay.test -a :443");
        for pasted in [
            "-hostname relay.test -a :443",
            "/usr/local/bin/derper -hostname relay.test -a :443",
            "derper -hostname relay.test -a :443",
            "ExecStart=-/usr/local/bin/derper-1.102 -hostname relay.test -a :443",
            "sudo -u derper /opt/derper -hostname relay.test -a :443",
            "docker run -it --name derper -p 443:443 --rm x/derper:1 -hostname relay.test -a :443",
        ] {
            assert_eq!(flags(&words(pasted)), wanted, "{pasted}");
            assert_eq!(flags(&[pasted]), wanted, "{pasted}");
        }
        for pasted in [
            "ExecStart=/usr/bin/derper -hostname \"relay.test\" \\\n  -a ':443'",
            "# nohup ./derper -hostname relay.test -a :443 > derper.log 2>&1 &",
            "$ sh -c 'derper -hostname relay.test -a :443'",
            "su - derper -c \"/usr/bin/derper -hostname relay.test -a :443\"",
            "\u{2013}hostname \u{201c}relay.test\u{201d} \u{2014}a :443",
            "[Unit]\nDescription=derper of relay.test\n# ExecStart=derper -a :1\n[Service]\nEnvironment=\"HOST=relay.test\" PORT=443\n\
             ExecStartPre=/bin/sleep 1\nExecStart=\nExecStart=/usr/bin/derper -hostname ${HOST} -a :$PORT\nRestart=always\n",
            "ARGS='-hostname relay.test -a :443'\nderper $ARGS",
            "podman run -d -e HOST=relay.test --entrypoint derper x/tools -hostname ${HOST} -a :443",
            "services:\n  derper:\n    image: x/derper\n    environment:\n      - A=b\n      HOST: relay.test\n    ports:\n      - \"443:443\"\n    \
             command: [\"derper\", \"-hostname\", \"relay.test\", \"-a\", \":443\"]\n    restart: always\n",
            "    command: >\n      /app/derper -hostname relay.test\n      -a :443\n    restart: always",
            "args: [-hostname, relay.test, -a, ':443']",
            "  args:\n  - -hostname\n  - relay.test\n  - -a\n  - \":443\"\n  ports:\n  - containerPort: 443",
            "CMD [\"/app/derper\", \"-hostname\", \"relay.test\", \"-a\", \":443\"]",
        ] {
            assert_eq!(flags(&[pasted]), wanted, "{pasted}");
        }
        assert_eq!(flags(&words("relay.test -a :443")), words("relay.test -a :443"), "that is no program");
        assert_eq!(flags(&words("-c /var/lib/derper/derper")), words("-c /var/lib/derper/derper"));
        assert!(flags(&["derper"]).is_empty() && flags(&[]).is_empty());
    }

    #[test]
    fn variables_beside_the_command_are_kept() {
        for pasted in [
            "env TS_DEBUG_KEY_PATH=/x derper -a :443",
            "Environment=TS_DEBUG_KEY_PATH=/x\nExecStart=/usr/bin/derper -a :443",
            "docker run -e TS_DEBUG_KEY_PATH=/x x/derper -a :443",
            "docker run --env=TS_DEBUG_KEY_PATH=/x x/derper derper -a :443",
        ] {
            let read = parse(&[pasted.to_owned()]).expect("flags");
            assert_eq!(
                (read.flags.join(" "), read.variables["TS_DEBUG_KEY_PATH"].as_str()),
                ("-a :443".to_owned(), "/x"),
                "{pasted}"
            );
        }
        let image = parse(&["docker run -d -e DOMAIN=relay.test x/derper".to_owned()]).expect_err("no flags");
        assert!(image.contains("docker top"), "{image}");
    }

    proptest! {
        #[test]
        fn any_text_is_read_without_a_panic(text in "[-a$={}\\[\\]\"'\\\\:>&\n \u{2013}\u{201c}]{0,30}(docker run |derper |ExecStart=|command: )?[-a$= \n']{0,20}") {
            drop(parse(std::slice::from_ref(&text)));
            drop(parse(&text.split(' ').map(str::to_owned).collect::<Vec<_>>()));
        }

        #[test]
        fn flags_alone_stay_as_they_are(values in proptest::collection::vec("[a-z0-9./:]{1,12}", 1..6)) {
            let words: Vec<String> = values.iter().flat_map(|value| ["-home".to_owned(), value.clone()]).collect();
            prop_assert_eq!(&parse(&words).expect("flags").flags, &words);
            prop_assert_eq!(&parse(&[words.join(" ")]).expect("flags").flags, &words);
        }
    }
}
