//! `causeway man DIR`: writes the man pages that the packages ship.

use std::path::Path;
use std::{fs, io};

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use super::examples::examples;
use super::help::{EXIT_CODE_NOTE, GROUPS, NOTES, documented, exit_codes};

pub(super) fn write_pages(root: &Command, dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    for (path, command) in [(String::new(), root)].into_iter().chain(documented(root)) {
        fs::write(dir.join(format!("{}.1", page_name(&path))), page(&path, command)?)?;
    }
    Ok(())
}

fn page_name(path: &str) -> String {
    format!("causeway {path}").trim_end().replace(' ', "-")
}

/// Renders one man page. It has no date, so that packages are reproducible.
fn page(path: &str, command: &Command) -> io::Result<Vec<u8>> {
    // clap's usage line has the values of the options, which the synopsis of clap_mangen lacks.
    let usage = command.clone().render_usage().to_string().replacen("Usage:", "", 1);
    let man = Man::new(command.clone().override_usage(usage));
    let mut page = Vec::new();
    let source = format!("Causeway {}", crate::VERSION);
    Roff::new()
        .control("TH", [&*page_name(path).to_uppercase(), "1", "\"\"", &source, "Causeway Manual"])
        .to_writer(&mut page)?;
    // No hyphenation or justification: both garble the names of flags and variables.
    Roff::new().control("nh", []).control("ad", ["l"]).to_writer(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if !path.is_empty() && command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    closing_sections(path, command).to_writer(&mut page)?;
    Ok(page)
}

fn closing_sections(path: &str, command: &Command) -> Roff {
    let mut roff = Roff::new();
    if path.is_empty() {
        roff.control("SH", ["COMMANDS"]);
        for (heading, names) in GROUPS {
            roff.control("SS", [heading]);
            for command in names.iter().filter_map(|name| command.find_subcommand(name)) {
                roff.control("TP", []).text([bold(page_name(command.get_name())), roman("(1)")]);
                roff.text([roman(command.get_about().unwrap_or_default().to_string())]);
            }
        }
    }
    if !examples(path).is_empty() {
        roff.control("SH", ["EXAMPLES"]).control("nf", []);
        for line in examples(path).lines() {
            roff.text([roman(line)]);
        }
        roff.control("fi", []);
    }
    if !exit_codes(path).is_empty() {
        roff.control("SH", ["EXIT STATUS"]);
        for (code, meaning) in exit_codes(path) {
            roff.control("TP", []).text([bold(code.to_string())]).text([roman(*meaning)]);
        }
    }
    if path.is_empty() {
        roff.control("PP", []).text([roman(EXIT_CODE_NOTE)]).control("SH", ["NOTES"]);
        for note in NOTES {
            roff.control("PP", []).text([roman(note)]);
        }
    }
    let other = if path.is_empty() { [bold("causewayd"), roman("(8)")] } else { [bold("causeway"), roman("(1)")] };
    roff.control("SH", ["SEE ALSO"]).text(other);
    roff
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use super::*;
    use crate::cli::args::documentation;

    #[test]
    fn every_visible_command_has_a_page_with_its_own_options() {
        let dir = tempfile::tempdir().expect("a directory");
        write_pages(&documentation(), dir.path()).expect("written");
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).map(|page| page.replace("\\-", "-"));
        let top = read("causeway.1").expect("a page");
        assert!(top.contains("causeway-node") && top.contains("EXIT STATUS"), "{top}");
        let drain = read("causeway-node-drain.1").expect("a page");
        assert!(["--why", "--socket", "causeway node drain fra-1"].iter().all(|text| drain.contains(text)), "{drain}");
        assert!(!read("causeway-mesh-key-new.1").expect("a page").contains("--socket"));
        assert!(read("causeway-machine-here.1").is_err() && read("causeway-man.1").is_err());
    }
}
