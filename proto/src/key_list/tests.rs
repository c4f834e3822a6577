#![allow(clippy::unwrap_used, reason = "tests")]

use proptest::prelude::*;

use super::cells::SEPARATORS;
use super::*;

fn with_keys(text: &str) -> String {
    text.replace("KEY", "nodekey:HEX").replace("HEX", &"0a".repeat(32))
}

fn remarks(text: &str, purpose: Purpose) -> String {
    Remarks::on(&with_keys(text), purpose).sentences().join("; ")
}

fn rows(text: &str) -> impl Iterator<Item = Row<'_>> {
    entries(text, Purpose::Allow).filter_map(Entry::into_row)
}

/// Whether each row of a deny list is valid.
fn denied(text: &str) -> Vec<bool> {
    entries(text, Purpose::Deny).filter_map(Entry::into_row).map(|row| row.key.is_ok()).collect()
}

/// Each row as `name/user`, or `!` if it has no key.
fn read(text: &str) -> Vec<String> {
    let text = with_keys(text);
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
fn a_key_behind_another_mark_is_reported_and_not_allowed_but_stays_denied() {
    let marks = "// |//|  /// |; |;|;; |// old |- // |pc,// |-- |--|--old |% |! |!|REM |:: |::|' |＃ |~~|\\\\ |pc,!|;old;|*|@";
    let blocks = [
        "/* KEY pc */",
        "/*KEY*/",
        "/*\n * KEY pc\n */",
        "/*/\nKEY\n*/",
        "<!--\nKEY\n-->",
        "\"// KEY\",pc",
        "(*KEY*)",
        "(* KEY)",
        "(* old 1)\nKEY\n*)",
        "<#\nKEY\n#>",
        "{# pc KEY #}",
        "pc /* KEY */",
        "pc <!-- KEY\n-->",
        "/* open\nKEY",
    ];
    for line in marks.split('|').map(|mark| format!("{mark}KEY pc")).chain(blocks.map(str::to_owned)) {
        for text in [format!("KEY nas\n{line}"), format!("key,name\nKEY,nas\n{line}")].map(|text| with_keys(&text)) {
            for text in [&to_stored(&text, Purpose::Allow), &text] {
                assert_eq!(read(text), ["nas/"], "{text}");
                assert!(remarks(text, Purpose::Allow).starts_with("1 key may be commented out, and is not admitted"), "{text}");
            }
            assert!(remarks(&text, Purpose::Deny).starts_with("1 key looks commented out, but is still"), "{text}");
            for text in [&to_stored(&text, Purpose::Deny), &text] {
                assert_eq!(denied(text), [true; 2], "{text}");
            }
        }
    }
    let several = with_keys("// KEY or KEY\n// nodekey:0a0a…\n");
    assert_eq!(denied(&several), [true; 2]);
    assert_eq!(to_stored(&several, Purpose::Deny), with_keys("// KEY\n// KEY\n#? // nodekey:0a0a…\n"));
    assert_eq!(remarks("ticket,name,key\n#1,pc,KEY\n#2,nas,KEY", Purpose::Deny), "2 keys in comments are ignored (lines 2, 3)");
}

#[test]
fn a_stored_list_keeps_and_reports_a_key_behind_a_name_or_after_a_block_mark_within_a_line() {
    for (text, expected) in [
        ("rem KEY", &["rem/"][..]),
        ("Rem laptop,KEY", &["Rem laptop/"]),
        ("name,key\n!urgent,KEY", &["!urgent/"]),
        ("KEY a,,/* x\nKEY b,,*/", &["a/", "b/"]),
    ] {
        assert_eq!(read(text), expected, "{text}");
        for purpose in [Purpose::Allow, Purpose::Deny] {
            assert!(remarks(text, purpose).starts_with("1 key looks commented out, but is still listed"), "{text}");
        }
    }
}

#[test]
fn an_unknown_mark_removes_a_key_from_a_file_but_not_from_a_stored_list() {
    let marked = [
        "rem KEY",
        "Rem pc,KEY",
        "!pc,KEY",
        "'KEY",
        "'KEY Ann's pc",
        "~pc,KEY",
        "::pc,KEY",
        "*pc;KEY",
        "pc,? KEY",
        "\"^pc\",KEY",
    ];
    for text in marked.iter().flat_map(|line| [format!("nas,KEY\n{line}"), format!("name,key\nnas,KEY\n{line}")]) {
        let text = with_keys(&text);
        assert_eq!((read(&text).len(), denied(&to_stored(&text, Purpose::Deny))), (2, vec![true; 2]), "{text}");
        for purpose in [Purpose::Allow, Purpose::Deny] {
            assert!(remarks(&text, purpose).starts_with("1 key looks commented out, but is still listed"), "{text}");
        }
        let stored = to_stored(&text, Purpose::Allow);
        assert_eq!(read(&stored), ["nas/"], "{text}");
        assert!(remarks(&stored, Purpose::Allow).contains("is not admitted"), "{text}");
    }
    for text in [
        "'KEY'",
        "'Ann's pc','KEY'",
        "- KEY",
        "* pc,KEY",
        "?,KEY",
        "(spare),KEY",
        "@ann,KEY",
        "KEY ~pc",
        "KEY a,,/* x\nKEY b,,*/",
    ] {
        let text = with_keys(text);
        assert_eq!((to_stored(&text, Purpose::Allow), read(&text).contains(&"!".to_owned())), (text, false));
    }
}

#[test]
fn footnotes_and_remarks_without_a_key_hide_nothing() {
    for text in [
        "name,key,note\na,KEY,(*)\nb,KEY,\nc,KEY,(*)\n(*) on loan",
        "KEY a\n(* on loan)\nKEY b\n(** lost in May)\nKEY c",
        "note,name,key\n(*on loan),a,KEY\n,b,KEY\n(*),c,KEY",
        "note,name,key\n(*),a,KEY\n,b,KEY\n(**),c,KEY",
        "note,name,key,more\n{#},a,KEY,{#}\n<#>,b,KEY,\n(*1),c,KEY,<#>",
        "KEY a\nrem lost\n% lost\n!lost\nKEY b\n(* lost\nin May *)\nKEY c",
    ] {
        assert_eq!(read(text), ["a/", "b/", "c/"], "{text}");
        for purpose in [Purpose::Allow, Purpose::Deny] {
            assert_eq!(remarks(text, purpose), "", "{text}");
            assert_eq!(entries(&with_keys(text), purpose).filter_map(Entry::into_row).count(), 3, "{text}");
        }
    }
}

#[test]
fn cells_and_names_are_not_taken_for_comments() {
    for (text, expected) in [
        ("name;key\n;KEY\n;old;KEY\n; KEY\nnas;KEY", &["/", "nas/"][..]),
        ("key;name\n;KEY;old\nKEY;nas", &["nas/"]),
        ("nas;KEY;ann\n;KEY;bo\n;old;KEY;cy", &["nas/ann", "bo/"]),
        (";name;key\n;nas;KEY\n;gone;", &["nas/", "!"]),
        ("; keys\nKEY nas\n; KEY\n;KEY", &["nas/"]),
        ("// keys\nnas,KEY", &["nas/"]),
        ("// old;KEY\nKEY;nas\n;KEY", &["nas/"]),
        (";KEY;nas", &["nas/"]),
        ("- KEY a\n* KEY b\n--,KEY,c\nremote KEY\nKEY https://d", &["a/", "b/", "c/", "remote/", "https://d/"]),
        ("KEY a /*\nKEY b", &["a /*/", "b/"]),
        ("# /*\nKEY a\n# */\n/* off\nKEY b", &["a/"]),
        ("// 27\" screen\nKEY 24\" screen", &["24\" screen/"]),
    ] {
        assert_eq!(read(text), expected, "{text}");
    }
}

#[test]
fn the_header_is_found_above_the_first_key() {
    for head in [
        "no,user,name,key",
        "#,user,name,key",
        "Keys,,,\nMay 2026\n,,,\nNO,USER,NAME,Node Key",
        "Devices,,,\n#,user,name,key",
        "No,User,Machine,Key\n,name,name,",
        "no,user,name,key\r\n,(login name),,(hex)",
        "Nr.,Benutzer,Gerät,Schlüssel",
        "番号,ユーザー,名前,公開鍵",
    ] {
        assert_eq!(read(&format!("{head}\n1,ann,pc,KEY\n")), ["pc/ann"], "{head}");
    }
    assert_eq!(read("Gép,Kulcs\npc,KEY"), ["pc/"]);
    assert_eq!(read("name,key\npc,pending\nnas,KEY"), ["!", "nas/"]);
    assert_eq!(read("#,name,key\n1,#pc,KEY\n2,nas,ann,KEY"), ["!", "2/nas"]);
    assert_eq!(read("<html>\nnot found"), ["!", "!"]);
    assert!(is_vacant(&to_stored("Our machines\nname,key\n", Purpose::Deny)));
}

#[test]
fn a_second_key_behind_a_mark_admits_neither_and_denies_both() {
    for mark in ["//", "--", ";", "/*", "REM"] {
        let text = with_keys(&format!("KEY {mark} was KEY\n"));
        for text in [&to_stored(&text, Purpose::Allow), &text] {
            assert!(read(text).is_empty() && remarks(text, Purpose::Allow).contains("not admitted"), "{text}");
        }
        assert_eq!([denied(&text), denied(&to_stored(&text, Purpose::Deny))], [[true; 2]; 2], "{text}");
    }
}

#[test]
fn lines_that_are_appended_in_another_encoding_apply() {
    let line = with_keys("KEY\r\n");
    for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let wide = |text: &str| text.encode_utf16().flat_map(to_bytes).collect::<Vec<u8>>();
        for start in ["\u{feff}".to_owned(), format!("\u{feff}{line}"), line.clone()] {
            for added in [line.clone(), line.replace('\r', ""), "# spam\napp:spam\n".to_owned()] {
                let bytes = [wide(&start), added.clone().into_bytes(), wide(&line)].concat();
                assert_eq!(decode(&bytes).unwrap(), format!("{start}{added}{line}").trim_start_matches('\u{feff}'));
            }
        }
    }
}

#[test]
fn a_header_alone_confirms_no_empty_list() {
    assert_eq!(["", "name;key\n;\n", "name,key\n# nobody", "x"].map(is_vacant), [true, true, false, false]);
}

#[test]
fn keys_apply_in_any_encoding_and_unreadable_names_are_left_out() {
    for (text, expected) in [
        ("name;user;key\r\npc;Jürgen;KEY\r\nnas;bo;KEY\r\n", &["pc/", "nas/bo"][..]),
        ("KEY Ïðèí, ann\nÏðèí,KEY,bo", &["/ann", "/bo"]),
        ("Gerät;Schlüssel\npc;KEY", &["pc/"]),
        ("name,key\npc,KEY\u{a0}\n\u{a0}\nnas,\u{93}KEY\u{94}", &["pc/", "nas/"]),
        ("Gerät;Schlüssel\n", &[]),
    ] {
        let bytes: Vec<u8> = with_keys(text).chars().map(|c| u8::try_from(c).unwrap()).collect();
        let text = decode(&bytes).unwrap();
        assert_eq!(read(&text), expected, "{text}");
        assert_eq!((denied(&text), is_vacant(&text)), (vec![true; expected.len()], expected.is_empty()), "{text}");
        assert!(Remarks::on(&text, Purpose::Deny).doubts().concat().contains("save the file as UTF-8"), "{text}");
    }
    // One byte of `У` is that of `#`.
    let text = with_keys("name,key\nУля,KEY\n");
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        assert_eq!(decode(&text.encode_utf16().flat_map(unit).collect::<Vec<_>>()).unwrap(), text);
    }
    assert_eq!(decode(b"\x7fELF\0\0"), Err(NotText::Binary));
}

proptest! {
    #[test]
    fn the_stored_form_lists_the_same_keys(
        text in "(Title\n)?(name,key\n|Gerät,Schlüssel\n|#,key\n)?((|# |// |//|; |-- |!|rem |~|')(pc,KEY|KEY)(,\\(\\*\\))?\r?\n|/\\*\nKEY\n\\*/\n|<#\nKEY\n#>\n|// note\n){0,6}",
        purpose in prop::sample::select(&[Purpose::Allow, Purpose::Deny][..]),
    ) {
        let listed = |text: &str| -> Vec<_> { entries(text, purpose).filter_map(|entry| entry.in_file(purpose).into_row()).map(|row| (row.line, row.key)).collect() };
        let text = with_keys(&text);
        let stored = to_stored(&text, purpose);
        prop_assert_eq!(listed(&stored), listed(&text));
        prop_assert_eq!(to_stored(&stored, purpose), stored);
    }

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
