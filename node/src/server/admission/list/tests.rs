#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;

use causeway_proto::key::NodePrivate;

use super::*;

fn keys<const N: usize>() -> [NodePublic; N] {
    [(); N].map(|()| NodePrivate::generate().public())
}

fn lines(keys: &[NodePublic]) -> String {
    keys.iter().map(|key| key.to_text() + "\n").collect()
}

#[test]
fn keys_and_comments_are_read_and_a_bad_line_is_named_but_not_shown() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("allow");
    let [one, two, other] = keys();
    let text = format!("# team\n\n  {} # laptop\r\n{}", one.to_text(), two.to_text());
    fs::write(&path, &text).unwrap();
    let list = KeyList::load(&path).unwrap();
    assert!(list.contains(&one) && list.contains(&two) && !list.contains(&other) && list.len() == 2);
    for bad in ["privkey:5a5b5c", &one.to_untyped_hex()[1..], "nodekey:12", "\u{fe}"] {
        fs::write(&path, format!("{text}\n{bad}\n")).unwrap();
        let error = KeyList::load(&path).unwrap_err().to_string();
        assert!(error.contains("allow, line 5: expected") && !error.contains(bad), "{error}");
        assert_eq!(error.contains("private key"), bad.starts_with("privkey"), "{error}");
    }
    let error = KeyList::load(&dir.path().join("none")).unwrap_err().to_string();
    assert!(error.contains("none: "), "{error}");
}

#[test]
fn a_list_reads_the_same_however_it_was_saved_and_typed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("deny");
    let all: [NodePublic; 5] = keys();
    let [one, two, three, four, five] = all.map(|key| key.to_text());
    let text = format!(
        "# caf\u{e9}\r\n\"{one}\",\r\n  {} \r\n{three}, Ren\u{e9}'s laptop\r\n{four} laptop\r\n'{five}'",
        two.to_uppercase()
    );
    let wide = |bytes: fn(u16) -> [u8; 2]| format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    let latin1: Vec<u8> = text.chars().map(|c| u8::try_from(u32::from(c)).unwrap()).collect();
    let saved = [
        text.clone().into_bytes(),
        format!("\u{feff}{text}").into_bytes(),
        wide(u16::to_le_bytes),
        wide(u16::to_be_bytes),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        latin1.clone(),
    ];
    for bytes in saved {
        fs::write(&path, &bytes).unwrap();
        let list = KeyList::load(&path).unwrap();
        assert!(list.len() == 5 && all.iter().all(|key| list.contains(key)), "{bytes:x?}");
        assert_eq!(list.doubts().concat().contains("save the file as UTF-8"), bytes == latin1, "{bytes:x?}");
    }
    fs::write(&path, b"\x7fELF\0\0").unwrap();
    let error = KeyList::load(&path).unwrap_err().to_string();
    assert!(error.contains("deny: not a text file"), "{error}");
}

#[test]
fn a_changed_file_is_noticed_once_and_a_bad_one_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("deny");
    let [key] = keys();
    fs::write(&path, key.to_text()).unwrap();
    let list = KeyList::load(&path).unwrap();
    let reload = || {
        let (has_changed, result) = list.reload();
        (has_changed, result.is_ok())
    };
    assert!(!list.has_changed());
    fs::write(&path, "nonsense").unwrap();
    assert!(list.has_changed() && !list.has_changed());
    assert!(reload() == (false, false) && list.contains(&key));
    fs::remove_file(&path).unwrap();
    assert!(list.has_changed() && reload() == (false, false) && list.contains(&key));
    fs::write(&path, "# nobody").unwrap();
    assert!(list.has_changed() && reload() == (true, true) && list.is_empty());
}

#[test]
fn valid_lines_apply_beside_an_invalid_one_and_kept_keys_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys");
    let [stays, slips, goes, new] = keys();
    let slipped = |lost: std::ops::Range<usize>| {
        let mut text = slips.to_text();
        text.replace_range(lost, "");
        text
    };
    for kind in [ListKind::Allow, ListKind::Deny] {
        // The text after the valid lines, and whether it shows which key it was meant to name.
        for (bad, shows) in [
            (format!("{}\n", slipped(30..31)), true),
            (format!("{} x{}\n", &slips.to_text()[..40], &slips.to_text()[40..]), true),
            ("nonsense\n".to_owned(), false),
            (format!("{}\n", NodePrivate::generate().expose_text()), false),
            // Cut off: whatever followed is missing, too.
            (slipped(40..72), false),
        ] {
            fs::write(&path, lines(&[stays, slips, goes])).unwrap();
            let list = KeyList::load_as(&path, kind).unwrap();
            fs::write(&path, lines(&[stays, new]) + &bad).unwrap();
            let (has_changed, result) = list.reload();
            let error = result.unwrap_err().to_string();
            assert!(has_changed && error.contains("keys, line 3: expected"), "{error}");
            let keeps_all = !shows && (kind == ListKind::Deny || !bad.ends_with('\n'));
            assert_eq!(
                [stays, new, slips, goes].map(|key| list.contains(&key)),
                [true, true, shows || keeps_all, keeps_all],
                "{bad}"
            );
            assert_eq!(list.warning().unwrap().contains("not in the file"), shows || keeps_all, "{bad}");
            // Once the file is valid again, only its contents apply.
            fs::write(&path, lines(&[stays])).unwrap();
            assert!(list.reload().1.is_ok() && list.len() == 1);
        }
    }
}

#[test]
fn a_start_takes_an_allow_list_without_its_bad_line_but_lets_nobody_in_that_a_deny_list_may_mean() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys");
    let [one, two] = keys();
    fs::write(&path, lines(&[one]) + "nodekey:12\n" + &lines(&[two])).unwrap();
    let list = KeyList::load_as(&path, ListKind::Allow).unwrap();
    assert!(list.contains(&one) && list.contains(&two));
    let warning = list.warning().unwrap();
    assert!(warning.contains("keys, line 2: expected"), "{warning}");
    assert!(list.fault().is_some_and(|fault| warning.starts_with(&fault.to_string())));
    assert!(KeyList::load_as(&path, ListKind::Deny).is_err());
    // Another file altogether.
    fs::write(&path, "<html>\nnot found\n</html>").unwrap();
    let error = KeyList::load_as(&path, ListKind::Allow).unwrap_err().to_string();
    assert!(error.contains("line 1: expected") && error.contains("(and 2 more such lines)"), "{error}");
}

#[test]
fn an_emptied_list_applies_only_if_it_has_a_comment_or_allowed_one_key() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys");
    for (kind, listed, text, counts) in [
        (ListKind::Allow, 1, "", true),
        (ListKind::Allow, 1, "\u{feff}\r\n", true),
        (ListKind::Allow, 2, "", false),
        (ListKind::Allow, 2, "\n", false),
        (ListKind::Allow, 2, "# nobody", true),
        (ListKind::Deny, 1, "", false),
        (ListKind::Deny, 2, "", false),
        (ListKind::Deny, 2, "# nobody", true),
    ] {
        fs::write(&path, lines(&keys::<2>()[..listed])).unwrap();
        let list = KeyList::load_as(&path, kind).unwrap();
        fs::write(&path, text).unwrap();
        let (has_changed, result) = list.reload();
        assert_eq!((has_changed, result.is_ok(), list.is_empty()), (counts, counts, counts), "{kind:?} {text:?}");
        assert_eq!(list.warning().is_none(), counts, "{kind:?} {text:?}");
    }
}

#[test]
fn a_stored_list_keeps_a_key_that_a_file_would_not_admit() {
    let text = format!("~pc,{}", lines(&keys::<2>()));
    let count = |origin| parse(Path::new("allow"), text.as_bytes(), ListKind::Allow, origin).unwrap().keys.len();
    assert_eq!([Origin::File, Origin::Policy].map(count), [1, 2]);
}

#[test]
fn a_carriage_return_ends_a_comment() {
    let text = format!("# lost machines\n{}", lines(&keys::<2>())).replace('\n', "\r");
    assert_eq!(parse(Path::new("deny"), text.as_bytes(), ListKind::Deny, Origin::File).unwrap().keys.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_file_is_tried_again_although_it_looks_unchanged() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let list = KeyList::load(file.path()).unwrap();
    drop(file);
    assert!(list.has_changed() && list.reload().1.is_err() && !list.has_changed());
    tokio::time::advance(RETRY_PAUSE).await;
    assert!(list.has_changed() && !list.has_changed());
}
