//! Finds the header row of a key list that is a table, and the columns of the key, the machine name and the user.

use super::cells::{Splitter, separator_of};
use super::comments::starts_with_hash;

/// The titles of the key, machine and user columns, in lower case and without punctuation, the most specific first.
const TITLES: [&str; 3] = [
    "nodekey publickey pubkey key keys",
    "machinename devicename givenname name hostname machine device host",
    "user username owner login email creator",
];
/// Further titles for the same three columns in other languages.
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

pub(super) struct Header {
    /// The header's index among the rows above the first key.
    pub(super) row: usize,
    /// How many of those rows are titles, the header, or annotations below it. The others are entries whose key is missing.
    pub(super) head_len: usize,
    pub(super) separator: u8,
    /// The index of the key column. If `None`, each row's first key is used.
    pub(super) key: Option<usize>,
    pub(super) names: [Option<usize>; 2],
    /// Whether the header row starts with `#`, as the title of a column of row numbers.
    pub(super) is_numbered: bool,
}

impl Header {
    /// Finds the header among `rows`, the rows above the first key.
    pub(super) fn find<'a>(rows: impl Iterator<Item = &'a str>, splitter: &mut Splitter) -> Option<Self> {
        let (mut found, mut above, mut is_complete) = (None::<Self>, Vec::new(), false);
        for (row, text) in rows.enumerate() {
            let (separator, is_numbered) = (separator_of(text), starts_with_hash(text));
            let cells = splitter.cells(text, separator);
            let known = cells.iter().filter(|cell| is_known(cell)).count();
            // Decoration such as `(optional)` or `---` does not count.
            let is_filled = |cell: &&String| cell.contains(char::is_alphanumeric) && !cell.trim_start().starts_with(['(', '[']);
            let filled = known + cells.iter().filter(is_filled).filter(|cell| !is_known(cell)).count();
            let has_key_title = columns(&cells, TITLES)[0].or(columns(&cells, OTHER_TITLES)[0]).is_some();
            // Below a header, a single known word may be a machine's name.
            let is_header = has_key_title || (cells.len() > 1 && known > 0 && (found.is_none() || known > 1 || known == filled));
            if is_header && !(is_numbered && is_complete) {
                is_complete = has_key_title && filled > 1;
                let titles = joined(&above, &cells);
                let (english, other) = (columns(&titles, TITLES), columns(&titles, OTHER_TITLES));
                // Stored lists rely on each row's first key being used below a second header that starts with `#`, and below an
                // English header whose key title is not English.
                let is_english = !is_numbered && english != [None; 3] && english == columns(&cells, TITLES);
                let key = english[0].or(other[0].filter(|_| !is_english)).filter(|_| !is_numbered || found.is_none());
                let names = [english[1].or(other[1]), english[2].or(other[2])];
                found = Some(Self { row, head_len: row + 1, separator, key, names, is_numbered });
            } else if let Some(header) = found.as_mut().filter(|header| filled == 0 && header.head_len == row) {
                header.head_len += 1;
            }
            above = if is_numbered || filled < 2 { Vec::new() } else { cells };
        }
        found
    }
}

/// The titles of a header that may span two rows.
fn joined(above: &[String], cells: &[String]) -> Vec<String> {
    let title = |column| {
        let [upper, lower] = [above, cells].map(|row| row.get(column).map_or("", String::as_str));
        [&*format!("{upper} {lower}"), lower, upper].into_iter().find(|title| is_known(title)).unwrap_or_default().to_owned()
    };
    (0..above.len().max(cells.len())).map(title).collect()
}

fn normalise(title: &str) -> String {
    title.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "")
}

fn is_known(title: &str) -> bool {
    let title = normalise(title);
    TITLES.iter().chain(&OTHER_TITLES).any(|known| known.split(' ').any(|known| known == title))
}

/// Returns the indices of the key, machine and user columns, by looking up `titles` in `known`.
fn columns(titles: &[String], known: [&str; 3]) -> [Option<usize>; 3] {
    let titles: Vec<String> = titles.iter().map(|title| normalise(title)).collect();
    known.map(|known| known.split(' ').find_map(|known| titles.iter().position(|title| title == known)))
}
