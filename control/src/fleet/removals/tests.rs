#![allow(clippy::unwrap_used, reason = "tests")]

use causeway_proto::key::NodePublic;
use causeway_rpc::policy::POLICY_LEN_MAX;
use causeway_rpc::wire::policy::File;
use proptest::prelude::*;
use prost::Message;

use super::*;

fn entry(letter: char) -> String {
    if letter == 'x' { "app:x".to_owned() } else { format!("nodekey:{}", letter.to_string().repeat(64)) }
}

/// `+12` is an allow list with the keys 1 and 2, `-3x` a deny list with a key and an app, and `?` a URL. `!` closes the default
/// network, `/a` begins the network `a`, and `none` has no `[admission]`.
fn policy(short: &str) -> Content {
    let mut content = Content::default();
    if short == "none" {
        return content;
    }
    let default = short.split('/').next().unwrap();
    let kinds = [('-', "deny_file"), ('+', "allow_file"), ('?', "verify_url")];
    let sources: Vec<_> = kinds.into_iter().filter(|(sign, _)| default.contains(*sign)).map(|(_, kind)| kind).collect();
    content.toml = format!("[admission]\nsources = {sources:?}\n");
    for (index, word) in short.split_whitespace().enumerate() {
        let (sign, rest) = word.split_at(1);
        content.toml += &match sign {
            "+" => format!("allow_file = 'fleet:{index}'\n"),
            "-" => format!("deny_file = 'fleet:{index}'\n"),
            "?" => format!("verify_url = 'https://h{rest}/verify'\n"),
            "!" => "default_network = false\n".to_owned(),
            _ => format!("[[admission.networks]]\nname = '{rest}'\n"),
        };
        let data = rest.chars().map(|letter| entry(letter) + "\n").collect::<String>().into();
        content.files.push(File { name: index.to_string(), data, ..File::default() });
    }
    content
}

fn follow(current: &Resolution, content: Content, keep_removals: bool) -> Resolution {
    let stored = current.ledger.encode_after(&current.content);
    Resolution::new((&Content::decode(&stored[..]).unwrap(), Ledger::decode(&stored).unwrap()), content, keep_removals)
}

/// Commits each policy of `history` in turn.
fn after(history: &[&str]) -> Resolution {
    let start = Resolution::new((&Content::default(), Ledger::default()), Content::default(), false);
    history.iter().fold(start, |current, short| follow(&current, policy(short), false))
}

#[test]
fn the_last_change_of_a_history_readmits_exactly_these() {
    for (history, expected) in [
        (&["? -1", "? -2"][..], "1"),
        (&["? -1x", "?"], "x 1"),
        (&["+1 -x", "+1"], "x"),
        (&["? -1", "none"], "1"),
        (&["+12", "+1", "+13", "+123"], "2"),
        (&["+12", "+1", "?"], "2"),
        (&["+12", "+1", ""], "2"),
        (&["+12", "+12 -2", "+1", "+12"], "2"),
        (&["+1 -2", "+1", "+1 /a ?"], "2"),
        (&["? /a +12", "? /a +1", "? /a +12"], "2"),
        (&["/a +12", "/a +1", "/a +12"], "2"),
        (&["! /a +12 /b +3", "! /a +1 /b +3", "! /a +1 /b +23"], "2"),
        (&["! /a +12", "! /a +1", "/a +1"], "2"),
        (&["? -1 /a ?", "? /a ? -1"], "1"),
        (&["! /a ? -1", "!", "! /a ?"], "network:a 1"),
        (&["! /a +1", "!", "! /b +1"], "1"),
        (&["! /a ?1", "!", "! /b ?2", "! /b ?2 /c ?1"], "network:a"),
        (&["! /a ?1", "!", "?1"], "network:a"),
        (&["! /a ? -1", "!", "! /b ?"], "network:a 1"),
        (&["! /a ? -1", "! /b ?"], "1"),
        (&["! /a ? +1", "!", "! /b ?"], "network:a 1"),
        (&["/a +1", "! /a +1", "/a +1"], "network:default"),
        (&["", "?", ""], "source:default/verify_url"),
        (&["! /a ?", "! /a ? +1", "! /a ?"], "source:a/allow_file"),
        // Nobody returns.
        (&["+1", "+12"], ""),
        (&["! /a ?1", "!", "! /b ?2"], ""),
        (&["! /a ?1", "! /b ?1"], ""),
        (&["! /a ?1", "!", "! /b ?1", "! /b ?1 /c ?2"], ""),
        (&["! /a ? -1 /b ?", "! /b ?"], ""),
        (&["?1", "?2", "?1"], ""),
        (&["?", ""], ""),
        (&["+12", "+12 -2", "+1"], ""),
        (&["+12", "+1", "+1 /a ?"], ""),
        (&["? /a +12", "? /a +1", "? /a +13"], ""),
        (&["! -1 /a ?", "! /a ? -1"], ""),
        (&["! /a +12 /b +3", "! /a +1 /b +23", "! /a +12 /b +3"], ""),
        (&["+12", "+1", "+12", "+123"], ""),
    ] {
        let name = |word: &str| if word.len() == 1 { entry(word.chars().next().unwrap()) } else { word.to_owned() };
        assert_eq!(after(history).readmitted, expected.split_whitespace().map(name).collect::<Vec<_>>(), "{history:?}");
    }
}

#[test]
fn only_the_digest_of_the_same_removals_names_them() {
    let [one, two] = [["? -1", "?"], ["? -12", "?"]].map(|history| after(&history));
    let naming = |resolution: &Resolution| Draft { readmission: resolution.readmission(), ..Draft::default() };
    assert!(two.check(&naming(&two)).is_ok() && two.check(&naming(&one)).is_err() && two.check(&Draft::default()).is_err());
}

#[test]
fn a_key_is_kept_out_only_of_the_network_that_it_was_removed_from() {
    let kept = follow(&after(&["? /a +12", "? /a +1"]), policy("? /a +123"), true);
    let denials = Access::of(&kept.content).denials();
    assert_eq!(denials.iter().map(|removal| (&*removal.network, removal.name())).collect::<Vec<_>>(), [("a", entry('2'))]);
    assert!(kept.kept_out == [entry('2')] && kept.readmitted.is_empty());
}

#[test]
fn a_removed_url_is_recognised_with_another_query_and_is_not_stored() {
    let removed = after(&["! /a ?secret", "!"]);
    assert!(!String::from_utf8_lossy(&removed.ledger.encode_after(&removed.content)).contains("secret"));
    for spelling in ["https://hsecret/verify?fleet:b.query", "HTTPS://HSecret:443/./verify/", "https://user@hsecret/verify#a"] {
        let mut content = policy("! /b ?secret");
        content.toml = content.toml.replace("https://hsecret/verify", spelling);
        assert_eq!(follow(&removed, content, true).readmitted, ["network:a"], "{spelling}");
    }
}

#[test]
fn keeping_removals_hides_no_invalid_line() {
    let mut content = policy("? -2");
    content.files[1].data = "nodekey:12\n".into();
    let resolution = follow(&after(&["? -1"]), content.clone(), true);
    assert!(resolution.content == content && resolution.readmitted == [entry('1')]);
}

#[test]
fn a_full_ledger_keeps_the_newest_removals() {
    let removal = |number: u32| {
        let key = NodePublic::from_bytes(std::array::from_fn(|index| number.to_be_bytes()[index % 4]));
        Removal { network: DEFAULT_NETWORK.into(), subject: Subject::Client(Client::Key(key)) }
    };
    let ledger = Ledger((0..270_000).map(removal).collect());
    for (policy_len, expected) in [(0, 262_143), (POLICY_LEN_MAX, 65_535)] {
        let stored = ledger.encode_after(&Content { toml: " ".repeat(policy_len), files: Vec::new() });
        assert!(Ledger::decode(&stored).unwrap().0 == ledger.0[270_000 - expected..], "{policy_len}");
    }
}

proptest! {
    #[test]
    fn keeping_removals_readmits_no_client_and_converges(
        shorts in prop::array::uniform4(r"(\+[123]{1,2} )?(-[12x] )?(\? )?(! )?(/a (\+[123]{1,2}|\?) (-[12x] )?)?(/b \+[23])?")
    ) {
        let [first, second, third, declared] = shorts.each_ref().map(String::as_str);
        let current = after(&[first, second, third]);
        prop_assert_eq!(follow(&current, policy(third), false).readmitted, Vec::<String>::new());
        let kept = follow(&current, policy(declared), true);
        prop_assert!(kept.readmitted.iter().all(|name| name.starts_with("network:") || name.starts_with("source:")));
        let again = follow(&kept, policy(declared), true);
        prop_assert!(again.readmitted.is_empty());
        prop_assert_eq!(follow(&again, policy(declared), true).content, again.content);
    }
}
