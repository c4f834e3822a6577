//! Reads a backup's passphrase from a file or from the terminal.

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

/// A shorter passphrase gets a warning.
const SHORT_LEN: usize = 8;

/// The first line of `file`, or else what the operator types.
pub(super) fn read(file: Option<&Path>) -> Result<SecretString, Failure> {
    file.map_or_else(|| ask("Passphrase of the backup: "), |file| Ok(read_file(file)?.0))
}

/// Reads the passphrase for a new backup. At a terminal it asks twice. It warns about input that is probably not the intended
/// passphrase.
pub(super) fn choose(file: Option<&Path>) -> Result<SecretString, Failure> {
    let passphrase = if let Some(file) = file {
        let (passphrase, has_more) = read_file(file)?;
        if has_more {
            note(&format!(
                "warning: --passphrase-file {}: the passphrase is the first line, even if that is a comment, and the other lines \
                 are ignored. If that is not what you meant, delete this backup and take a new one",
                file.display()
            ));
        }
        passphrase
    } else {
        let passphrase = read(None)?;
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
    if text.trim().chars().count() < SHORT_LEN {
        note(&format!(
            "warning: the passphrase has fewer than {SHORT_LEN} characters, so anyone who gets this backup can guess it and read the \
             mesh key: use a longer one"
        ));
    }
    Ok(passphrase)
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
