//! Finds the header row of a key list that is a table, such as a CSV export, and works out which columns hold the key, the
//! machine name and the user.
//!
//! The header is one of the rows above the first key. Release 0.3.0 recognises fewer headers than this one. Some rules here
//! imitate it, so that an upgrade does not admit a different key from the same row.

use super::cells::{Splitter, is_separator, separator_of};
use super::comments::starts_with_hash;

/// The recognised titles of the key, machine and user columns. Each string lists alternatives in lower case and without
/// punctuation, the most specific first.
///
/// Release 0.3.0 knows exactly these. Further titles belong in [`OTHER_TITLES`].
const TITLES: [&str; 3] = [
    "nodekey publickey pubkey key keys",
    "machinename devicename givenname name hostname machine device host",
    "user username owner login email creator",
];
/// Further titles for the same three columns, mostly translations, which release 0.3.0 does not know.
const OTHER_TITLES: [&str; 3] = [
    "knotenschlüssel öffentlicherschlüssel schlüssel schluessel clépublique clé clef clavepública clave llave chavepública chave \
     chiavepubblica chiave sleutel nyckel nøgle nøkkel avain klucz klíč anahtar ключ 公钥 密钥 公開鍵 鍵 キー 키",
    "gerätename rechnername gerät geraet rechner maschine computer appareil ordinateur dispositivo equipo máquina apparaat enhet \
     laite urządzenie zařízení cihaz устройство 设备 デバイス 端末 장치 bezeichnung nom nombre nome naam namn navn nimi nazwa název \
     имя название 名称 名前 이름",
    "benutzer benutzername nutzer besitzer eigentümer mitarbeiter utilisateur propriétaire usuario propietario usuário utilizador \
     utente gebruiker eigenaar användare bruger bruker käyttäjä użytkownik uživatel kullanıcı пользователь владелец 用户 ユーザー \
     所有者 사용자",
];

/// The separator and the column layout of a table.
pub(super) struct Header {
    /// The header's index among the rows above the first key.
    pub(super) row: usize,
    pub(super) separator: u8,
    /// The index of the key column. If `None`, each row's first key is used.
    pub(super) key: Option<usize>,
    /// The indices of the machine name column and the user column.
    pub(super) names: [Option<usize>; 2],
    /// Whether the header row starts with `#`, as the title of a column of row numbers.
    pub(super) is_numbered: bool,
    /// A replacement header row, with English titles, from which release 0.3.0 reads the same columns. `None` if that release
    /// understands the original row.
    pub(super) portable: Option<String>,
}

impl Header {
    /// Finds the header among `rows`, the rows above the first key. Also returns how many of them are titles, the header, or
    /// annotations below it. The remaining rows are entries whose key is missing.
    pub(super) fn find(rows: &[&str], splitter: &mut Splitter) -> Option<(Self, usize)> {
        let mut found: Option<(Self, usize)> = None;
        let (mut above, mut is_complete) = (Vec::new(), false);
        for (index, row) in rows.iter().enumerate() {
            let cells = splitter.cells(row, separator_of(row));
            let filled = cells.iter().filter(|cell| !is_annotation(cell)).count();
            let known = cells.iter().filter(|cell| !is_annotation(cell) && is_known(cell)).count();
            let has_key_title = columns(&cells, TITLES)[0].or(columns(&cells, OTHER_TITLES)[0]).is_some();
            // Once a header has been found, a single machine or user title among unknown words does not make a new one,
            // because that word could be a machine's name.
            let is_header = has_key_title || (cells.len() > 1 && known > 0 && (found.is_none() || known > 1 || known == filled));
            let is_comment = starts_with_hash(row) && is_complete;
            if is_header && !is_comment {
                is_complete = has_key_title && filled > 1;
                let mut header = Self::new(index, row, &cells, &above);
                if header.is_numbered && found.is_some() {
                    // Release 0.3.0 treats this `#` row as a comment and uses each entry's first key. Do the same, so that an
                    // upgrade admits the same keys.
                    header.key = None;
                }
                found = Some((header, index + 1));
            } else if let Some((_, len)) = &mut found
                && (filled == 0 && *len == index)
            {
                *len += 1;
            }
            above = if starts_with_hash(row) { Vec::new() } else { cells };
        }
        found
    }

    /// Builds the header from the `cells` of `row`. Titles may span two rows, so they are combined with the cells `above`.
    fn new(index: usize, row: &str, cells: &[String], above: &[String]) -> Self {
        let mut titles = cells.to_vec();
        if above.iter().filter(|cell| !is_annotation(cell)).count() > 1 {
            titles.resize(cells.len().max(above.len()), String::new());
            for (title, upper) in titles.iter_mut().zip(above) {
                if let Some(known) =
                    [format!("{upper} {title}"), title.clone(), upper.clone()].into_iter().find(|title| is_known(title))
                {
                    *title = known;
                }
            }
        }
        let (separator, is_numbered) = (separator_of(row), starts_with_hash(row));
        let (english, other) = (columns(&titles, TITLES), columns(&titles, OTHER_TITLES));
        let is_legacy_header = !is_numbered && english != [None; 3] && english == columns(cells, TITLES);
        // If release 0.3.0 recognises this header but finds no English key title in it, it uses each row's first key. Do the same
        // and ignore a translated key title, so that an upgrade admits the same keys.
        let key = if is_legacy_header { english[0] } else { english[0].or(other[0]) };
        let names = [english[1].or(other[1]), english[2].or(other[2])];
        let portable = (!is_legacy_header).then(|| {
            let mut titles: Vec<String> = titles.iter().map(|title| placeholder_title(title)).collect();
            for (column, title) in [(key, "key"), (names[0], "name"), (names[1], "user")] {
                if let Some(column) = column {
                    title.clone_into(&mut titles[column]);
                }
            }
            titles.join(&char::from(separator).to_string())
        });
        Self { row: index, separator, key, names, is_numbered, portable }
    }
}

/// Whether the first cell is `#` alone, as above a column of row numbers.
pub(super) fn starts_with_number_sign(row: &str) -> bool {
    let rest = row.trim_start_matches([' ', '"', '\u{feff}']).strip_prefix('#');
    rest.is_some_and(|rest| rest.trim_start_matches([' ', '"']).starts_with(is_separator))
}

/// Converts a title to lower case, and removes everything but letters and digits.
fn normalise(title: &str) -> String {
    title.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "")
}

/// Returns the title to write in `Header::portable` for a column that is not read. A known or empty title becomes `-`, so that
/// release 0.3.0 does not select the column.
fn placeholder_title(title: &str) -> String {
    let title = normalise(title);
    if title.is_empty() || is_known(&title) { "-".to_owned() } else { title }
}

fn is_known(title: &str) -> bool {
    let title = normalise(title);
    TITLES.iter().chain(&OTHER_TITLES).any(|known| known.split(' ').any(|known| known == title))
}

/// Whether a cell is decoration rather than a title, such as `(optional)`, `---` or an empty cell.
fn is_annotation(cell: &str) -> bool {
    !cell.contains(char::is_alphanumeric) || (cell.trim_start().starts_with(['(', '[']) && !is_known(cell))
}

/// Returns the indices of the key, machine and user columns, by looking up `titles` in `known`.
fn columns(titles: &[String], known: [&str; 3]) -> [Option<usize>; 3] {
    let titles: Vec<String> = titles.iter().map(|title| normalise(title)).collect();
    known.map(|known| known.split(' ').find_map(|known| titles.iter().position(|title| title == known)))
}
