//! Reads a backup's passphrase from a file or from the terminal.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;

use age::secrecy::{ExposeSecret, SecretString};
use anyhow::{Context, bail};
use causeway_secret_file::input;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::crossterm::terminal::{disable_raw_mode, enable_raw_mode};
use zeroize::Zeroizing;

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::{prompt, text};

/// The fewest characters, and the fewest different ones, in the passphrase of a new backup.
const LEN_MIN: usize = 8;
const DISTINCT_MIN: usize = 4;

/// The first line of `file`, or else what the operator types.
pub(super) fn read(file: Option<&Path>) -> Result<SecretString, Failure> {
    file.map_or_else(|| ask("Passphrase of the backup: "), |file| Ok(read_file(file)?.0))
}

/// Reads the passphrase for a new backup. At a terminal it asks twice. It refuses a weak passphrase, and warns about input that is
/// probably not the intended one.
pub(super) fn choose(file: Option<&Path>) -> Result<SecretString, Failure> {
    let passphrase = if let Some(file) = file {
        let (passphrase, has_more) = read_file(file)?;
        check_strength(&passphrase).map_err(|weak| weak.in_input(format!("--passphrase-file {}", file.display())))?;
        if has_more {
            note(&format!(
                "warning: --passphrase-file {}: the passphrase is the first line, even if that is a comment, and the other lines \
                 are ignored. If that is not what you meant, delete this backup and take a new one",
                file.display()
            ));
        }
        passphrase
    } else if !prompt::is_interactive() {
        return Err(Failure::Usage(
            "no backup was written, because there is no terminal to ask for the passphrase that protects the mesh key: pass \
             --passphrase-file FILE, or --without-key if you keep a copy of the key elsewhere"
                .to_owned(),
        ));
    } else {
        let passphrase = read(None)?;
        check_strength(&passphrase)?;
        if ask("Repeat it: ")?.expose_secret() != passphrase.expose_secret() {
            return Err(Failure::Usage("the passphrases differ, so no backup was written".to_owned()));
        }
        passphrase
    };
    let text = passphrase.expose_secret();
    if text.trim() != text {
        note("warning: the passphrase starts or ends with a space, which a restore needs too");
    } else if !text.is_ascii() {
        note("warning: another keyboard may encode the passphrase's accents differently, so keep it in a file");
    }
    Ok(passphrase)
}

fn check_strength(passphrase: &SecretString) -> Result<(), Failure> {
    let characters = || passphrase.expose_secret().trim().chars();
    if characters().count() >= LEN_MIN && characters().collect::<BTreeSet<_>>().len() >= DISTINCT_MIN {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "the passphrase is too easy to guess, so no backup was written: use at least {LEN_MIN} characters, {DISTINCT_MIN} of them \
         different"
    )))
}

/// The first line, and whether any other has text.
fn read_file(file: &Path) -> Result<(SecretString, bool), Failure> {
    let wrong = |why: &str| Failure::Usage(format!("--passphrase-file {}: {why}", file.display()));
    let text = Zeroizing::new(text::read_file_or_stdin(file, input::SMALL).map_err(|error| wrong(&error.to_string()))?);
    let mut lines = text.lines();
    match lines.next() {
        None | Some("") => Err(wrong("expected the passphrase on the first line")),
        Some(line) => Ok((line.into(), lines.any(|line| !line.trim().is_empty()))),
    }
}

fn ask(question: &str) -> Result<SecretString, Failure> {
    if !prompt::is_interactive() {
        return Err(Failure::Usage("there is no terminal to ask for the passphrase: pass --passphrase-file".to_owned()));
    }
    // In raw mode Ctrl-C is a key, so it cannot leave the terminal without echo.
    enable_raw_mode().context("failed to turn off the terminal's echo: pass --passphrase-file")?;
    let typed = read_line(question);
    disable_raw_mode().context("failed to restore the terminal")?;
    writeln!(io::stderr())?;
    match typed?.as_str() {
        "" => Err(Failure::Usage("the passphrase must not be empty".to_owned())),
        line => Ok(line.into()),
    }
}

fn read_line(question: &str) -> anyhow::Result<Zeroizing<String>> {
    write!(io::stderr(), "{question}")?;
    let mut line = Zeroizing::new(String::new());
    loop {
        let Event::Key(key) = event::read().context("failed to read the passphrase")? else { continue };
        if key.kind == KeyEventKind::Release {
            continue;
        }
        match (key.code, key.modifiers == KeyModifiers::CONTROL) {
            (KeyCode::Enter, _) | (KeyCode::Char('j'), true) => return Ok(line),
            (KeyCode::Char('c' | 'd'), true) => bail!("interrupted"),
            (KeyCode::Char('u'), true) => line.clear(),
            (KeyCode::Backspace, _) | (KeyCode::Char('h'), true) => drop(line.pop()),
            (KeyCode::Tab, _) => line.push('\t'),
            (KeyCode::Char(typed), false) => line.push(typed),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weak_passphrase_opens_a_backup_but_protects_no_new_one() {
        let file = tempfile::NamedTempFile::new().expect("created");
        for (text, is_strong) in
            [("a", false), ("seven 7", false), ("   abcd   ", false), ("äöüß", false), ("abababab", false), ("eight 88", true)]
        {
            std::fs::write(&file, text).expect("written");
            assert_eq!(choose(Some(file.path())).is_ok(), is_strong, "{text}");
            assert_eq!(read(Some(file.path())).expect("accepted").expose_secret(), text);
        }
    }
}
