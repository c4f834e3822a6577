//! Links, citations and metric names in the manual, the dashboard and the alert rules.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use causeway_tests_integration::programs::repository;
use serde_json::Value;

use super::files;

/// What links call a heading.
fn anchor_of(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

#[test]
fn markdown_links_of_the_repository_lead_somewhere() {
    let Some(files) = files() else { return };
    let documents = files.iter().filter(|file| file.ends_with(".md")).map(|file| repository().join(file));
    // A tracked file may just have been deleted.
    for document in documents.filter(|document| document.exists()) {
        let text = std::fs::read_to_string(&document).unwrap_or_else(|error| panic!("{}: {error}", document.display()));
        for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            if path.contains("://") {
                continue;
            }
            let folder = document.parent().unwrap_or(Path::new("."));
            let linked = if path.is_empty() { document.clone() } else { folder.join(path) };
            assert!(linked.exists(), "{} links to {target}, which does not exist", document.display());
            let has_heading = || {
                let text = std::fs::read_to_string(&linked).expect("a page");
                text.lines().any(|line| line.starts_with('#') && anchor_of(line) == anchor)
            };
            assert!(anchor.is_empty() || has_heading(), "{} links to {target}, a heading that is not there", document.display());
        }
    }
}

/// Every name of a metric in a text.
fn metrics_in(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("causeway_")).map(|word| word.trim_end_matches("_bucket")).collect()
}

#[test]
fn the_dashboard_shows_metrics_that_exist_and_every_door() {
    let read = |file: &str| std::fs::read_to_string(repository().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
    let pages = ["operations/metrics", "protocols/tx3", "protocols/turbo", "protocols/quicpipe"]
        .map(|page| read(&format!("docs/{page}.md")));
    let known: BTreeSet<&str> = pages.iter().flat_map(|page| metrics_in(page)).collect();
    let dashboard = read("ops/grafana/causeway.json");
    serde_json::from_str::<Value>(&dashboard).expect("JSON");
    let shown = metrics_in(&dashboard);
    assert!(shown.is_subset(&known), "unknown: {:?}", shown.difference(&known));
    for door in ["derp", "tx3", "turbo", "quicpipe"] {
        let prefix = format!("causeway_{door}_");
        assert!(shown.iter().any(|name| name.starts_with(&prefix)), "nothing of {door}");
    }
}

#[test]
fn the_index_links_every_page_of_the_manual() {
    let Some(files) = files() else { return };
    let index = std::fs::read_to_string(repository().join("docs/README.md")).expect("the index");
    let pages = files.iter().filter_map(|file| file.strip_prefix("docs/")).filter(|page| page.ends_with(".md"));
    let missing: Vec<_> = pages.filter(|page| *page != "README.md" && !index.contains(&format!("]({page})"))).collect();
    assert!(missing.is_empty(), "docs/README.md does not link to {missing:?}");
}

#[test]
fn the_guide_has_at_most_eight_pages_and_each_starts_with_a_command() {
    let Some(files) = files() else { return };
    let pages: Vec<_> = files.iter().filter(|file| file.starts_with("docs/guide/")).collect();
    assert!((1..=8).contains(&pages.len()), "{pages:?}");
    for page in pages {
        let text = std::fs::read_to_string(repository().join(page)).expect("a page");
        assert_eq!(text.lines().nth(2), Some("```console"), "{page} must start with a command and its output");
        assert!(text.contains("causeway status"), "{page} does not use `causeway status`");
    }
}

#[test]
fn alert_rules_use_documented_metrics() {
    let read = |file: &str| std::fs::read_to_string(repository().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
    let (page, rules) = (read("docs/operations/metrics.md"), read("ops/prometheus/alerts.yml"));
    let (known, used) = (metrics_in(&page), metrics_in(&rules));
    assert!(!used.is_empty() && used.is_subset(&known), "unknown: {:?}", used.difference(&known));
}

/// Documents of others whose sections may be cited, by the words before the number.
const FOREIGN: [&str; 2] = ["RFC", "PROXY"];

/// The numbers of a page's headings, such as `4` and `4.3`.
fn numbered_headings(page: &str) -> BTreeSet<&str> {
    let headings = page.lines().filter(|line| line.starts_with("##"));
    let numbers = headings.filter_map(|line| line.split_whitespace().nth(1)).map(|number| number.trim_end_matches('.'));
    numbers.filter(|number| is_number(number)).collect()
}

fn is_number(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_digit()) && word.chars().all(|c| c.is_ascii_digit() || c == '.')
}

/// What is wrong with the sections that `text` cites, each with its line. `pages` has the headings of each page by its file name. A page cites its
/// own sections without a name.
fn wrong_citations(file: &str, text: &str, pages: &BTreeMap<&str, BTreeSet<&str>>) -> Vec<String> {
    let own = pages.keys().find(|page| file.starts_with("docs/") && file.ends_with(&format!("/{page}")));
    let lines = text.lines().zip(1..).flat_map(|(line, number)| line.split_whitespace().map(move |word| (word, number)));
    // Lines of a comment break anywhere.
    let words: Vec<_> = lines.filter(|(word, _)| !["//", "///", "//!", "#"].contains(word)).collect();
    let mut wrong = Vec::new();
    for (at, &(word, line)) in words.iter().enumerate() {
        let most = match word.trim_start_matches('(').to_ascii_lowercase().as_str() {
            "section" => 1,
            "sections" => usize::MAX,
            _ => continue,
        };
        let cited = words[at + 1..].iter().map(|(word, _)| *word).filter(|word| *word != "and");
        let cited =
            cited.map(|word| word.trim_matches(|c: char| !c.is_ascii_digit())).take_while(|word| is_number(word)).take(most);
        let before = |back: usize| at.checked_sub(back).map_or("", |at| words[at].0.trim_start_matches('('));
        let named = before(1).strip_prefix('`').and_then(|word| word.strip_suffix("`")).filter(|word| word.ends_with(".md"));
        for section in cited {
            if named.is_none() && FOREIGN.contains(&before(2)) {
                continue;
            }
            match named.or(own.copied()).map(|page| (page, pages.get(page))) {
                Some((_, Some(sections))) if sections.contains(section) => {}
                Some((page, Some(_))) => wrong.push(format!("{file}:{line}: {page} has no section {section}")),
                Some((page, None)) => wrong.push(format!("{file}:{line}: no page below docs/ is called {page}")),
                None => wrong.push(format!("{file}:{line}: section {section} of what? Say `PAGE.md` section {section}")),
            }
        }
    }
    wrong
}

#[test]
fn sections_that_are_cited_exist() {
    let Some(files) = files() else { return };
    let texts: Vec<_> = files
        .iter()
        .filter(|file| !file.starts_with("ops/web/vendor/"))
        // What is no text cites nothing; what is listed and not there was just removed.
        .filter_map(|file| Some((file.as_str(), std::fs::read_to_string(repository().join(file)).ok()?)))
        .collect();
    let is_page = |file: &str| file.starts_with("docs/") && file.ends_with(".md");
    let pages = texts.iter().filter(|(file, _)| is_page(file));
    let pages: BTreeMap<_, _> =
        pages.map(|(file, text)| (file.rsplit('/').next().expect("a name"), numbered_headings(text))).collect();
    assert!(pages.values().any(|sections| !sections.is_empty()), "no page has numbered headings");
    let wrong: Vec<_> = texts.iter().flat_map(|(file, text)| wrong_citations(file, text, &pages)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_citation_that_leads_nowhere_is_named_with_its_line() {
    let page = "# Tea\n## 1. Leaves\n### 1.2 Green\n## Water\n## 3. Cups\n";
    let pages = BTreeMap::from([("tea.md", numbered_headings(page))]);
    // In other words, for this file is read as well.
    let wrong = |file: &str, text: &str| {
        let wrong = wrong_citations(file, &text.replace('§', "section"), &pages);
        wrong.into_iter().map(|wrong| wrong.replace("section", "§")).collect::<Vec<_>>()
    };
    for good in ["see `tea.md` § 1.2.", "(`tea.md` §s 1, 1.2 and 3)", "/// `tea.md`\n/// § 3", "RFC 2324 § 2.1"] {
        assert_eq!(wrong("src/pot.rs", good), [""; 0], "{good}");
    }
    assert_eq!(wrong("docs/tea.md", "as in § 3"), [""; 0]);
    assert_eq!(wrong("docs/tea.md", "as in § 2"), ["docs/tea.md:1: tea.md has no § 2"]);
    assert_eq!(wrong("src/pot.rs", "//! Pots\n//! (`tea.md` §s 1 and 4)."), ["src/pot.rs:2: tea.md has no § 4"]);
    assert_eq!(wrong("src/pot.rs", "`milk.md` § 1"), ["src/pot.rs:1: no page below docs/ is called milk.md"]);
    assert_eq!(wrong("src/pot.rs", "the tea's § 1"), ["src/pot.rs:1: § 1 of what? Say `PAGE.md` § 1"]);
}
