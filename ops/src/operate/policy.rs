//! A policy file as the operator writes it, and the self-contained draft that the fleet gets (`policy.md`).
//!
//! The draft keeps the text and its comments. Each file and each query of a `verify_url` is embedded under a name of its own, and
//! the text refers to it as `fleet:NAME`. Units and the comments of key lists are rewritten so that all nodes read them alike, for a
//! mixed fleet and a rollback. Nodes validate the rest.

#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "`init` makes most of the edits"))]
pub(crate) mod edit;
mod identity;
pub(crate) mod plan;
pub(crate) mod preview;
pub(crate) mod readmission;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self};
use std::path::Path;

use causeway_proto::key_list::{self, Purpose, Remarks};
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::text::{decode, lookalike_hint};
use causeway_rpc::policy::{EMBEDDED, POLICY_LEN_MAX, check_len};
use causeway_rpc::wire::policy::{Content, File, Revision};
use causeway_secret_file::input;
use toml_edit::{DocumentMut, Item, TableLike, Value};

use crate::base::failure::Failure;
pub(crate) use identity::keys_in;

/// The keys that name a file, with the extension of the embedded copy, and whether that is a secret.
const FILE_KEYS: [(&str, &str, bool); 4] = [
    ("allow_file", "allow", false),
    ("deny_file", "deny", false),
    ("verify_url_ca_file", "pem", false),
    ("tailscale_client_secret_file", "secret", true),
];

/// A policy with the contents of its files.
#[derive(Clone)]
pub(crate) struct Document {
    /// The revision that it was derived from, if it says so.
    pub(crate) revision: Option<u64>,
    toml: DocumentMut,
    /// The contents of the files, by the name that the text uses.
    files: BTreeMap<String, String>,
}

/// Reads a policy, or standard input for `-`, and the files that it names.
pub(crate) fn read(path: &Path) -> Result<Document, Failure> {
    let mut len = 0;
    let mut load = |read: io::Result<Vec<u8>>, must_be_text: bool| {
        let bytes = read.map_err(|error| error.to_string())?;
        len += bytes.len();
        check_len(len)?;
        let text = if must_be_text { decode(&bytes) } else { key_list::decode(&bytes) };
        text.map(String::from).map_err(|error| error.to_string())
    };
    let open = |path: &Path| input::read(path, POLICY_LEN_MAX);
    let invalid = |why: String| Failure::Usage(format!("{}: {why}", path.display()));
    let text =
        load(if path == "-" { input::read_stream(io::stdin(), POLICY_LEN_MAX) } else { open(path) }, true).map_err(invalid)?;
    let mut document = Document::parse(&text).map_err(invalid)?;
    if document.toml.is_empty() {
        return Err(invalid("the policy is empty: expected [admission] or [limits]".to_owned()));
    }
    let mut named = Vec::new();
    for_each_network(&mut document.toml, |_, table| {
        named.extend(FILE_KEYS.map(|(key, _, is_secret)| (key, is_secret, text_of(table, key).to_owned())))
    });
    for (key, is_secret, name) in named {
        if !(name.is_empty() || name.starts_with(EMBEDDED) || document.files.contains_key(&name)) {
            let file = path.parent().unwrap_or(path).join(&name);
            document
                .files
                .insert(name, load(open(&file), is_secret).map_err(|why| invalid(format!("{key}: {}: {why}", file.display())))?);
        }
    }
    Ok(document)
}

impl Document {
    /// The text of `revision`, whose files and secrets stay with the fleet.
    pub(crate) fn of_revision(revision: &Revision) -> Result<Self, Failure> {
        Self::parse(revision.content.as_ref().map_or("", |content| &content.toml)).map_err(Failure::Usage)
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        // The error does not quote the offending line, because it may hold a secret.
        let mut toml: DocumentMut = crate::base::text::toml_head(text)
            .parse::<DocumentMut>()
            .and_then(|_| text.parse())
            .map_err(|error: toml_edit::TomlError| {
                let at = error.span().map_or(0, |span| span.start);
                let line = text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1;
                lookalike_hint(text, at).unwrap_or_else(|| format!("line {line}: {}", error.message()))
            })?;
        let number =
            |item: Item| item.as_integer().and_then(|number| number.try_into().ok()).ok_or("revision: expected a number");
        let texts = |item: Item| {
            item.as_table_like()?.iter().map(|(name, text)| Some((name.to_owned(), text.as_str()?.to_owned()))).collect()
        };
        let mut document = Self {
            revision: toml.remove("revision").map(number).transpose()?,
            files: toml
                .remove("files")
                .map_or(Some(BTreeMap::new()), texts)
                .ok_or("files: expected a table of names and contents")?,
            toml,
        };
        units::to_numbers(&mut document.toml)?;
        Ok(document)
    }

    /// Parses a policy that a node has sent, with its embedded files.
    pub(crate) fn of_content(content: &Content) -> Result<Self, String> {
        let files = content.files.iter().map(|file| (file.name.clone(), String::from_utf8_lossy(&file.data).into_owned()));
        Ok(Self { files: files.collect(), ..Self::parse(&content.toml)? })
    }

    /// The policy as one text, with its files in the table `[files]`. It contains the secrets.
    pub(crate) fn bundle(&self) -> String {
        let files: toml_edit::Table = self.files.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
        let mut toml = self.toml.clone();
        toml.insert("files", files.into());
        toml.to_string()
    }

    /// The text, with each file that is not a secret referred to by its plain name.
    pub(crate) fn with_local_files(mut self) -> String {
        for_each_network(&mut self.toml, |_, table| {
            for (key, ..) in FILE_KEYS.into_iter().filter(|(.., is_secret)| !is_secret) {
                if let Some(name) = text_of(table, key).strip_prefix(EMBEDDED).map(str::to_owned) {
                    set_text(table, key, name);
                }
            }
        });
        self.toml.to_string()
    }

    /// For each file that the operator has supplied: its embedded name, and the name in the text.
    fn names(&self, draft: &Content) -> Vec<(String, String)> {
        let references = |mut toml: DocumentMut| {
            let mut found = Vec::new();
            for_each_network(&mut toml, |_, table| found.extend(FILE_KEYS.map(|(key, ..)| text_of(table, key).to_owned())));
            found
        };
        let pairs = references(draft.toml.parse().unwrap_or_default()).into_iter().zip(references(self.toml.clone()));
        pairs.filter(|(_, own)| !own.is_empty() && self.file(own).is_some()).collect()
    }

    /// Replaces the embedded names of `draft` in a node's `message` with those that the operator wrote.
    pub(crate) fn with_own_names(&self, draft: &Content, message: String) -> String {
        self.names(draft).iter().fold(message, |message, (embedded, own)| message.replace(embedded, own))
    }

    /// The lines of its key lists that may not do what the operator meant.
    pub(crate) fn remarks_on_lists(&self, draft: &Content) -> BTreeSet<String> {
        let mut sentences = BTreeSet::new();
        for (embedded, own) in self.names(draft) {
            let Some((text, purpose)) = self.file(&own).zip(Purpose::of_embedded(&embedded)) else { continue };
            // Only the stored form of an allow list shows which marks have removed a key. It has the same line numbers.
            let stored = draft.file(embedded.trim_start_matches(EMBEDDED)).filter(|_| purpose == Purpose::Allow);
            let remarks = Remarks::on(&stored.map_or(text.into(), |file| String::from_utf8_lossy(&file.data)), purpose);
            sentences.extend(remarks.sentences().iter().map(|sentence| format!("{own}: {sentence}")));
        }
        sentences
    }

    fn file(&self, reference: &str) -> Option<&String> {
        self.files.get(reference.strip_prefix(EMBEDDED).unwrap_or(reference))
    }

    /// The content to replace `current` with, and remarks on renamed networks.
    pub(crate) fn into_draft(mut self, current: &Content) -> (Content, Vec<String>) {
        let remarks = Self::of_content(current).map(|current| identity::carry_over(&mut self, &current)).unwrap_or_default();
        let (mut toml, mut files) = (std::mem::take(&mut self.toml), Vec::new());
        for_each_network(&mut toml, |id, table| {
            let mut embed = |extension: &str, secret: bool, reference: &str, text: Option<&str>| {
                let copy_of = reference.strip_prefix(EMBEDDED).filter(|_| text.is_none()).unwrap_or_default().to_owned();
                let (name, text) = (format!("{id}.{extension}"), text.unwrap_or_default());
                // A change elsewhere in the policy leaves a stored list as it is.
                let is_new = current.file(&name).is_none_or(|stored| stored.data != text);
                let purpose = Purpose::of_embedded(&name).filter(|_| is_new);
                let data = purpose.map_or_else(|| text.to_owned(), |purpose| key_list::to_stored(text, purpose));
                files.push(File { name, data: data.into(), secret, copy_of });
                format!("{EMBEDDED}{id}.{extension}")
            };
            for (key, extension, is_secret) in FILE_KEYS {
                let name = text_of(table, key).to_owned();
                if !name.is_empty() {
                    set_text(table, key, embed(extension, is_secret, &name, self.file(&name).map(String::as_str)));
                }
            }
            if let Some((url, query)) = text_of(table, "verify_url").to_owned().split_once('?') {
                let text = if query.starts_with(EMBEDDED) { self.file(query).map(String::as_str) } else { Some(query) };
                set_text(table, "verify_url", format!("{url}?{}", embed("query", true, query, text)));
            }
        });
        (Content { toml: format!("{}\n", toml.to_string().trim_end()), files }, remarks)
    }
}

/// The tables of the named networks, in either of TOML's notations.
fn named_networks(toml: &mut DocumentMut) -> Vec<&mut dyn TableLike> {
    match admission(toml).and_then(|table| table.get_mut("networks")) {
        Some(Item::ArrayOfTables(tables)) => tables.iter_mut().map(|table| table as _).collect(),
        Some(Item::Value(Value::Array(values))) => {
            values.iter_mut().filter_map(Value::as_inline_table_mut).map(|table| table as _).collect()
        }
        _ => Vec::new(),
    }
}

fn admission(toml: &mut DocumentMut) -> Option<&mut dyn TableLike> {
    toml.as_table_mut().get_mut("admission")?.as_table_like_mut()
}

/// Calls `visit` with the ID and the table of each network, the default one included.
fn for_each_network(toml: &mut DocumentMut, mut visit: impl FnMut(&str, &mut dyn TableLike)) {
    admission(toml).into_iter().for_each(|table| visit(DEFAULT_NETWORK, table));
    named_networks(toml).into_iter().for_each(|table| visit(&id_of(table), table));
}

fn id_of(network: &dyn TableLike) -> String {
    Some(text_of(network, "id")).filter(|id| !id.is_empty()).unwrap_or_else(|| text_of(network, "name")).to_owned()
}

/// The string at `key`, or an empty one.
fn text_of<'a>(table: &'a dyn TableLike, key: &str) -> &'a str {
    table.get(key).and_then(Item::as_str).unwrap_or_default()
}

/// Sets the string at `key`, and keeps the comments around an existing value.
fn set_text(table: &mut dyn TableLike, key: &str, text: String) {
    let mut new = Value::from(text);
    if let Some(old) = table.get_mut(key).and_then(Item::as_value_mut) {
        new.decor_mut().clone_from(old.decor());
        *old = new;
    } else {
        table.insert(key, new.into());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_stored_list_loses_a_marked_key_only_when_it_is_edited() {
        let list = format!("~pc,nodekey:{}\n", "0a".repeat(32));
        let current = Content {
            toml: format!("[admission]\nsources = ['allow_file']\nallow_file = '{EMBEDDED}default.allow'\n"),
            files: vec![File { name: "default.allow".to_owned(), data: list.clone().into(), ..File::default() }],
        };
        let stored = |added: &str| {
            let mut document = Document::of_content(&current).unwrap();
            document.files.values_mut().for_each(|text| text.push_str(added));
            document.into_draft(&current).0.files.remove(0).data
        };
        assert_eq!([stored(""), stored("# new\n")], [list.clone(), format!("#? {list}# new\n")]);
    }

    proptest! {
        #[test]
        fn secrets_leave_the_text_and_a_draft_reads_back(list in "(?s).{0,40}", token in "[A-Z]{8}", is_inline: bool) {
            let fields = ["name = 'a'", "allow_file = 'k'", &format!("verify_url = 'https://h/v?{token}'")];
            let text = if is_inline {
                format!("admission.networks = [{{ {} }}] # note", fields.join(", "))
            } else {
                format!("[[admission.networks]]\n{} # note", fields.join("\n"))
            };
            let document = Document { files: [("k".to_owned(), list.clone())].into(), ..Document::parse(&text).unwrap() };
            let (draft, _) = Document::parse(&document.bundle()).unwrap().into_draft(&Content::default());
            prop_assert_eq!(&draft, &document.into_draft(&Content::default()).0);
            prop_assert!(!draft.toml.contains(&token) && draft.toml.contains("# note"));
            let files: Vec<_> = draft.files.iter().map(|file| (&file.data[..], file.secret)).collect();
            let list = key_list::to_stored(&list, Purpose::Allow);
            prop_assert_eq!(files, [(list.as_bytes(), false), (token.as_bytes(), true)]);

            let (again, _) = Document::parse(&format!("revision = 1\n{}", draft.toml)).unwrap().into_draft(&draft);
            prop_assert!(again.toml == draft.toml && again.files.iter().all(|file| file.copy_of == file.name));
        }
    }
}
