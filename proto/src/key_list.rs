//! Reads a list of client keys as people type it and as spreadsheets save it (`admission.md`).
//!
//! With a header row the list is a table, and the titles say which column is which. Otherwise each line has one key, and the text
//! beside it is a name and a user.

use std::borrow::Cow;
use std::io::{Cursor, SeekFrom};

use crate::key::{KEY_LEN, NodePublic, TypedKeyError};
use crate::network::{as_name, beside_key, hex_run, names_in_line};
use crate::text::{self, NotText};

const SEPARATORS: [u8; 4] = *b"\t,;|";
/// The most lines that a row with quoted line breaks may span.
const ROW_LINES_MAX: usize = 20;
/// What spreadsheets put into a cell whose formula fails.
const FORMULA_ERRORS: [&str; 7] = ["#N/A", "#REF!", "#VALUE!", "#NAME?", "#NUM!", "#DIV/0!", "#ERROR!"];
/// Column titles in lower case and without punctuation, the most specific first.
const KEY_TITLES: [&str; 5] = ["nodekey", "publickey", "pubkey", "key", "keys"];
const NAME_TITLES: [&str; 8] = ["machinename", "devicename", "givenname", "name", "hostname", "machine", "device", "host"];
const USER_TITLES: [&str; 6] = ["user", "username", "owner", "login", "email", "creator"];

/// A row that is not blank, a comment or the header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row<'a> {
    /// Of its first line, from 1.
    pub line: usize,
    /// As written. It may hold a misplaced secret.
    pub text: Cow<'a, str>,
    pub key: Result<NodePublic, TypedKeyError>,
    /// The machine and its user. Either may be empty.
    pub names: [String; 2],
    /// No line break follows it.
    pub is_last: bool,
}

/// As [`text::decode`], but reads a line that is not UTF-8 as Windows-1252, in which Excel saves CSV.
///
/// # Errors
/// The bytes are not text.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let line =
        |line| str::from_utf8(line).map_or_else(|_| encoding_rs::WINDOWS_1252.decode_without_bom_handling(line).0, Cow::from);
    match text::decode(bytes) {
        Err(NotText::OtherEncoding { .. }) => Ok(Cow::Owned(bytes.split_inclusive(|byte| *byte == b'\n').map(line).collect())),
        decoded => decoded,
    }
}

/// The rows of a list.
pub fn rows(text: &str) -> impl Iterator<Item = Row<'_>> {
    let mut lines = (1..).zip(text.split('\n').flat_map(|line| line.strip_suffix('\r').unwrap_or(line).split('\r'))).peekable();
    let (mut splitter, mut columns, mut is_first) = (Splitter::new(), None, true);
    std::iter::from_fn(move || {
        loop {
            let (line, first) = lines.find(|(_, line)| !is_blank(line))?;
            let mut text = Cow::from(first);
            for (_, next) in lines.clone().take(continuation_len(first, lines.clone().map(|(_, line)| line))) {
                text = format!("{text} {next}").into();
                lines.next();
            }
            if std::mem::take(&mut is_first) {
                columns = Columns::of_header(&text, &mut splitter);
                if columns.is_some() {
                    continue;
                }
            }
            let in_table = columns.as_ref().and_then(|columns| columns.read(&text, &mut splitter));
            let (key, names) = in_table.unwrap_or_else(|| read_line(&text, &mut splitter));
            return Some(Row { line, text, key, names, is_last: lines.peek().is_none() });
        }
    })
}

/// Whether a line is empty, a row of empty cells, a comment, or Excel's `sep=;`.
fn is_blank(line: &str) -> bool {
    let rest = without_empty_cells(line);
    rest.is_empty() || is_comment(rest) || (rest.starts_with("sep=") && rest.len() <= "sep=;\"".len())
}

fn without_empty_cells(line: &str) -> &str {
    line.trim_start_matches(|c: char| c.is_whitespace() || matches!(c, ',' | ';' | '"' | '\u{feff}'))
}

fn is_comment(text: &str) -> bool {
    text.starts_with('#') && !FORMULA_ERRORS.iter().any(|error| text.starts_with(error))
}

/// Whether a list has neither a row nor a comment, as after a failed script or export.
#[must_use]
pub fn is_vacant(text: &str) -> bool {
    rows(text).next().is_none() && !text.split(['\n', '\r']).map(without_empty_cells).any(is_comment)
}

/// How many of the `following` lines continue a quoted cell of `first`. A stray quote never swallows another key.
fn continuation_len<'a>(first: &str, following: impl Iterator<Item = &'a str>) -> usize {
    let toggles = |line: &str| line.matches('"').count() % 2 == 1;
    if !toggles(first) {
        return 0;
    }
    let following: Vec<&str> = following.take(ROW_LINES_MAX).collect();
    let Some(last) = following.iter().position(|line| toggles(line)) else { return 0 };
    let keys = following[..=last].iter().chain([&first]).filter(|line| hex_run(line, KEY_LEN).is_some()).count();
    let is_edge = |byte: Option<u8>| byte.is_none_or(|byte| SEPARATORS.contains(&byte));
    let [opening, closing] = [first, following[last]].map(|line| line.replace("\"\"", ""));
    let is_cell = opening.rsplit_once('"').is_some_and(|(before, _)| is_edge(before.bytes().last()))
        && closing.split_once('"').is_some_and(|(_, after)| is_edge(after.bytes().next()));
    if is_cell || keys <= 1 { last + 1 } else { 0 }
}

/// The positions and bytes outside double quotes.
fn unquoted(text: &str) -> impl Iterator<Item = (usize, u8)> {
    let (is_balanced, mut is_quoted) = (text.matches('"').count().is_multiple_of(2), false);
    text.bytes().enumerate().filter(move |(_, byte)| {
        is_quoted ^= is_balanced && *byte == b'"';
        !is_quoted
    })
}

/// A tab if there is one between the cells, or else the first separator.
fn separator_of(text: &str) -> u8 {
    let found = unquoted(text.trim()).map(|(_, byte)| byte).filter(|byte| SEPARATORS.contains(byte));
    found.min_by_key(|byte| *byte != b'\t').unwrap_or(b',')
}

fn without_comment(text: &str) -> &str {
    text.split('#').next().unwrap_or_default()
}

fn parse_key(text: &str) -> Result<NodePublic, TypedKeyError> {
    text.trim().parse().or_else(|_| NodePublic::from_typed(text))
}

type Parsed = (Result<NodePublic, TypedKeyError>, [String; 2]);

/// Reads a line that has no header to go by.
fn read_line(line: &str, splitter: &mut Splitter) -> Parsed {
    // There may be a million lines like this.
    if let Ok(key) = line.parse() {
        return (Ok(key), Default::default());
    }
    let (entry, comment) = line.split_at(unquoted(line).find(|(_, byte)| *byte == b'#').map_or(line.len(), |(at, _)| at));
    let key = parse_key(&entry.split('"').map(without_comment).collect::<Vec<_>>().join(" "));
    let [mut before, mut after] = beside_key(entry);
    if before.matches('"').count() % 2 == 1 {
        (before, after) = (before.strip_suffix('"').unwrap_or(before), after.strip_prefix('"').unwrap_or(after));
    }
    let mut names = splitter.names(before);
    names.retain(|name| !name.is_empty());
    let following = splitter.names(after);
    // The first cell is the rest of the key's, except in `KEY , USER`.
    let lacks_name = names.is_empty() && following.len() == 2 && after.starts_with(" ,");
    let skipped = usize::from(following.first().is_some_and(String::is_empty) && !lacks_name);
    names.extend(following.into_iter().skip(skipped));
    if names.iter().all(String::is_empty) {
        return (key, names_in_line(comment).map(str::to_owned));
    }
    let mut names = names.into_iter();
    (key, [(); 2].map(|()| names.next().unwrap_or_default()))
}

/// Where a table has what.
struct Columns {
    separator: u8,
    key: Option<usize>,
    names: [Option<usize>; 2],
}

impl Columns {
    fn of_header(line: &str, splitter: &mut Splitter) -> Option<Self> {
        let separator = separator_of(line);
        let plain = |title: &String| title.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
        let titles: Vec<String> = splitter.cells(line, separator).iter().map(plain).collect();
        let find = |known: &[&str]| known.iter().find_map(|known| titles.iter().position(|title| title == known));
        let (key, names) = (find(&KEY_TITLES), [find(&NAME_TITLES), find(&USER_TITLES)]);
        // The remains of a key are an invalid row.
        let is_row = line.contains("key:") || line == "nodekey" || hex_run(line, KEY_LEN / 2).is_some();
        (!is_row && (key.is_some() || (titles.len() > 1 && names != [None; 2]))).then_some(Self { separator, key, names })
    }

    /// `None` for a line that was added to the table by hand, in another form.
    fn read(&self, line: &str, splitter: &mut Splitter) -> Option<Parsed> {
        let cells = splitter.cells(line, self.separator);
        let column = self.key.or_else(|| cells.iter().position(|cell| parse_key(cell).is_ok()))?;
        let cell = cells.get(column).filter(|_| cells.len() > 1)?;
        let key = parse_key(without_comment(cell));
        if key.is_err() && parse_key(&cells[0]).is_ok() || beside_key(cell).into_iter().any(|text| as_name(text).is_some()) {
            return None;
        }
        let name = |column: usize| as_name(cells.get(column)?.split(" # ").next()?);
        Some((key, self.names.map(|column| column.and_then(name).unwrap_or_default().to_owned())))
    }
}

/// Splits rows into cells. It keeps a reader for each separator, because they are costly to build.
struct Splitter([csv::Reader<Cursor<Vec<u8>>>; SEPARATORS.len()]);

impl Splitter {
    fn new() -> Self {
        let reader = |separator| {
            csv::ReaderBuilder::new().delimiter(separator).has_headers(false).flexible(true).from_reader(Cursor::default())
        };
        Self(SEPARATORS.map(reader))
    }

    fn cells(&mut self, row: &str, separator: u8) -> Vec<String> {
        let reader = &mut self.0[SEPARATORS.iter().position(|known| *known == separator).unwrap_or_default()];
        // People put a space before an opening quote, which CSV does not allow.
        let pieces = row.split('"').enumerate().map(|(index, piece)| match piece.trim_end_matches(' ') {
            outside if index % 2 == 0 && outside.ends_with(char::from(separator)) => outside,
            _ => piece,
        });
        *reader.get_mut().get_mut() = pieces.collect::<Vec<_>>().join("\"").into_bytes();
        let mut record = csv::StringRecord::new();
        // Text in memory cannot fail to be read.
        drop(reader.seek_raw(SeekFrom::Start(0), csv::Position::new()).and_then(|()| reader.read_record(&mut record)));
        record.iter().map(str::to_owned).collect()
    }

    /// The cells of `text`. One that cannot be a name is empty.
    fn names(&mut self, text: &str) -> Vec<String> {
        let cells = if text.is_empty() { Vec::new() } else { self.cells(text.trim(), separator_of(text)) };
        cells.iter().map(|cell| as_name(cell).unwrap_or_default().to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    /// Each row as `name/user`, or `!` if it has no key.
    fn read(text: &str) -> Vec<String> {
        let text = text.replace("KEY", "nodekey:HEX").replace("HEX", &"0a".repeat(32));
        rows(&text).map(|row| if row.key.is_ok() { row.names.join("/") } else { "!".to_owned() }).collect()
    }

    #[test]
    fn lists_read_as_their_authors_mean_them() {
        for (text, expected) in [
            ("KEY\nKEY laptop\nKEY Ann's laptop, ann # May\nKEY # nas, bo", &["/", "laptop/", "Ann's laptop/ann", "nas/bo"][..]),
            ("KEY , carol\nKEY,,carol\nKEY, nas\nKEY , nas , bo", &["/carol", "/carol", "nas/", "nas/bo"]),
            ("KEY \"Smith, John\", jo\n\"KEY\", \"PC #2\", \"Smith, J\"", &["Smith, John/jo", "PC #2/Smith, J"]),
            ("nas;KEY;ann\nHEX\tnas, old\tann\tmore\n\"PublicKey\": \"KEY\",", &["nas/ann", "nas, old/ann", "/"]),
            ("sep=;\r\nUser;Node key;Machine key;Name\r\nann;KEY;mkey:HEX;PC #2\r\n;;;\r\n", &["PC #2/ann"]),
            ("note,key,name\n\"two\nlines\",KEY,nas\nKEY added, bo\nx,,gone\nx,#KEY,off", &["nas/", "added/bo", "!", "!"]),
            ("Schlüssel;Name\nKEY;nas", &["nas/"]),
            ("KEY 27\" screen\nKEY 24\" screen", &["27\" screen/", "24\" screen/"]),
            ("\"# KEY\",old\n\"old # KEY\"\nname,key", &["!", "!"]),
            ("key,name,note\nKEY,pc,\"replaces\nKEY\nstolen\"\nKEY,nas,\"or\nKEY\"", &["pc/", "nas/"]),
            ("name,key\n#N/A,KEY\n#old,KEY", &["#N/A/"]),
            ("nodekey:\nKEY", &["!", "/"]),
        ] {
            assert_eq!(read(text), expected, "{text}");
        }
    }

    #[test]
    fn a_header_alone_confirms_no_empty_list() {
        assert_eq!(["", "name;key\n;\n", "name,key\n# nobody", "x"].map(is_vacant), [true, true, false, false]);
    }

    #[test]
    fn windows_1252_keeps_names_apart() {
        assert_eq!(decode(b"J\xfcrgen \x80\nJ\xc3\xb6rgen").as_deref(), Ok("Jürgen €\nJörgen"));
    }

    proptest! {
        #[test]
        fn a_saved_table_reads_back(
            table in prop::collection::vec((any::<[u8; 32]>(), "([g-z][g-z,;|\"ü ]{0,9}[g-z])?", "[g-z]{0,5}"), 0..5),
            order in Just(vec![0_usize, 1, 2]).prop_shuffle(),
            separator in prop::sample::select(&SEPARATORS[..]),
        ) {
            let mut writer = csv::WriterBuilder::new().delimiter(separator).from_writer(Vec::new());
            let mut write = |cells: [&str; 3]| writer.write_record(order.iter().map(|column| cells[*column])).unwrap();
            write(["Key", "Name", "User"]);
            let table: Vec<_> = table.into_iter().map(|(key, name, user)| (NodePublic::from_bytes(key), [name, user])).collect();
            table.iter().for_each(|(key, [name, user])| write([&key.to_text(), name, user]));
            let text = String::from_utf8(writer.into_inner().unwrap()).unwrap();
            prop_assert_eq!(rows(&text).map(|row| (row.key.unwrap(), row.names)).collect::<Vec<_>>(), table);
        }
    }
}
