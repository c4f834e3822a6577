//! Both ends of the protocol on real files, joined by a connection that is cut after a given number of bytes.

#![allow(clippy::disallowed_methods, reason = "tests read their own files")]

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use proptest::prelude::*;
use tempfile::TempDir;

use super::super::exclude::Excludes;
use super::super::hash::Hash;
use super::super::symlinks::OutsideLinks;
use super::super::wire::Queues;
use super::*;

/// Passes on at most `limit` bytes.
fn forward(mut from: tokio::sync::mpsc::Receiver<Vec<u8>>, to: tokio::sync::mpsc::Sender<bytes::Bytes>, mut limit: usize) {
    while let Some(mut chunk) = from.blocking_recv().filter(|_| limit > 0) {
        chunk.truncate(limit);
        limit -= chunk.len();
        if to.blocking_send(chunk.into()).is_err() || limit == 0 {
            break;
        }
    }
}

type Outcome = (Result<Stored, Stopped>, Result<Stored, Stopped>);

fn connect(source: &mut Source, destination: &mut Destination, limit: usize) -> Outcome {
    let ((mut sender, of_sender), (mut receiver, of_receiver)) = (Wire::new(), Wire::new());
    std::thread::scope(|threads| {
        threads.spawn(move || forward(of_sender.outgoing, of_receiver.incoming, limit));
        threads.spawn(move || forward(of_receiver.outgoing, of_sender.incoming, usize::MAX));
        let given = threads.spawn(move || give(source, &mut sender, &Progress::default()));
        let taken = take(destination, &mut receiver, &Progress::default());
        drop(receiver);
        (given.join().expect("no panic"), taken.map(|()| destination.received.get().expect("stored").1.clone()))
    })
}

fn transfer(paths: &[PathBuf], to: &Path, overwrite: bool) -> Outcome {
    let mut destination = Destination::new(Some(to.to_owned()), overwrite).expect("usable");
    connect(&mut Source::files(paths, Excludes::default()).expect("readable"), &mut destination, usize::MAX)
}

fn message<T: std::fmt::Debug>(result: Result<T, Stopped>) -> String {
    match result {
        Err(Stopped::Failed(failure)) => failure.to_string(),
        other => panic!("expected a failure: {other:?}"),
    }
}

fn content(len: usize, seed: u8) -> Vec<u8> {
    (0..len).map(|at| (at % 251) as u8 ^ seed).collect()
}

/// A directory with `in/tree`, `in/single` and an empty `out`.
fn sample() -> (TempDir, [PathBuf; 2], PathBuf) {
    let dir = tempfile::tempdir().expect("a directory");
    let [tree, single, out] = ["in/tree", "in/single", "out"].map(|name| dir.path().join(name));
    for directory in [&tree.join("sub/empty"), &out] {
        fs::create_dir_all(directory).expect("created");
    }
    for (name, len, mode) in [("key", 100, 0o600), ("sub/run", 70_000, 0o755), ("sub/.nothing", 0, 0o444), ("z", 3_000, 0o400)] {
        fs::write(tree.join(name), content(len, mode as u8)).expect("written");
        File::open(tree.join(name))
            .and_then(|file| file.set_modified(UNIX_EPOCH + Duration::new(1_000 + len as u64, 7)))
            .expect("set");
        fs::set_permissions(tree.join(name), crate::base::platform::permissions(mode).expect("Unix")).expect("set");
    }
    symlink("../key", tree.join("sub/link")).expect("linked");
    fs::set_permissions(tree.join("sub"), Permissions::from_mode(0o700)).expect("set");
    fs::write(&single, content(1_500_000, 1)).expect("written");
    (dir, [tree, single], out)
}

/// Everything below `root` that a transfer must keep.
fn listing(root: &Path) -> Vec<impl PartialEq + std::fmt::Debug> {
    let describe = |found: walkdir::Result<walkdir::DirEntry>| {
        let found = found.expect("listed");
        let (path, metadata) = (found.path(), found.metadata().expect("there"));
        let content = fs::read(path).ok().map(<sha2::Sha256 as sha2::Digest>::digest);
        let modified = metadata.modified().ok().filter(|_| !metadata.is_symlink());
        (path.strip_prefix(root).expect("below").to_owned(), metadata.permissions(), modified, content, fs::read_link(path).ok())
    };
    walkdir::WalkDir::new(root).min_depth(1).sort_by_file_name().into_iter().map(describe).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn a_tree_arrives_whole_or_not_at_all_whichever_end_restarts(
        cuts in prop::collection::vec((prop_oneof![0..1_500_usize, 0..80_000_usize, 0..700_000_usize], any::<[bool; 2]>()), 0..3),
    ) {
        let (dir, paths, out) = sample();
        let (new_source, new_destination) = (|| Source::files(&paths, Excludes::default()).expect("it succeeds"), || Destination::new(Some(out.clone()), false).expect("it succeeds"));
        let (mut source, mut destination) = (new_source(), new_destination());
        for (limit, [sender_restarts, receiver_restarts]) in cuts {
            let (given, taken) = connect(&mut source, &mut destination, limit);
            prop_assert!(matches!((&given, &taken), (Err(Stopped::Disconnected), Err(Stopped::Disconnected))), "{:?}", (given, taken));
            prop_assert!(!out.join("tree").exists() && !out.join("single").exists());
            if sender_restarts {
                source = new_source();
            }
            if receiver_restarts {
                destination = new_destination();
            }
        }
        let (given, taken) = connect(&mut source, &mut destination, usize::MAX);
        prop_assert_eq!(given.expect("it succeeds"), taken.expect("it succeeds"));
        let original = dir.path().join("in");
        prop_assert_eq!(listing(&out), listing(&original));
    }

    #[test]
    fn no_input_makes_the_receiver_panic_or_write_outside(
        entries in prop::collection::vec((r"(\.\.|/|a|b)(/(\.\.|a|b)){0,2}", prop::option::of(r"(\.\./){0,2}(a|b|\.)")), 1..6),
        rest: Vec<u8>,
    ) {
        let dir = tempfile::tempdir().expect("it succeeds");
        let out = dir.path().join("deep/out");
        fs::create_dir_all(&out).expect("it succeeds");
        let (mut wire, Queues { incoming, outgoing: _outgoing }) = Wire::new();
        let nothing: Hash = <sha2::Sha256 as sha2::Digest>::digest([]).into();
        let mut offer = Offer::new("a".to_owned(), 0);
        offer.entries = Some(entries.len() as u64);
        let entries = entries.into_iter().map(|(path, link)| Entry { path, content: link.map_or(Content::Directory, Content::Link), mode: None, modified_ns: None });
        for json in [offer.to_json()].into_iter().chain(entries.map(|entry| serde_json::to_string(&entry).expect("it succeeds"))) {
            incoming.try_send([&(json.len() as u16).to_be_bytes(), json.as_bytes()].concat().into()).expect("it succeeds");
        }
        incoming.try_send([&[0; 14][..], &nothing, &rest].concat().into()).expect("it succeeds");
        drop(incoming);
        drop(take(&mut Destination::new(Some(out.clone()), true).expect("it succeeds"), &mut wire, &Progress::default()));
        for found in walkdir::WalkDir::new(dir.path()).min_depth(2) {
            let path = found.expect("it succeeds").into_path();
            prop_assert!(path.starts_with(&out), "{:?}", path);
            let inside = out.canonicalize().expect("it exists");
            prop_assert!(!path.canonicalize().is_ok_and(|real| !real.starts_with(&inside)), "{:?}", path);
        }
    }
}

#[test]
fn a_new_sender_sends_only_what_is_missing_unless_the_kept_part_differs() {
    for is_damaged in [false, true] {
        let (_dir, [_, single], out) = sample();
        let attempt = |limit| {
            let mut destination = Destination::new(Some(out.clone()), false).expect("usable");
            connect(
                &mut Source::files(std::slice::from_ref(&single), Excludes::default()).expect("readable"),
                &mut destination,
                limit,
            )
            .1
        };
        assert!(attempt(1_200_000).is_err());
        if is_damaged {
            fs::write(out.join("single.causeway-part/data/single"), content(1_100_000, 2)).expect("written");
            assert!(attempt(400_000).is_err(), "it begins again");
        }
        attempt(if is_damaged { 1_200_000 } else { 400_000 }).expect("the rest fits");
        assert!(fs::read(out.join("single")).expect("there") == content(1_500_000, 1));
        assert_eq!(fs::read_dir(&out).expect("listed").count(), 1, "nothing else is left");
    }
}

#[test]
fn a_change_of_a_single_file_fails_the_transfer_even_if_its_time_is_put_back() {
    let (_dir, paths, out) = sample();
    let key = paths[0].join("key");
    let mut source = Source::files(std::slice::from_ref(&key), Excludes::default()).expect("readable");
    let modified = key.metadata().and_then(|metadata| metadata.modified()).expect("a time");
    // The replacement has another inode, which even a file system with coarse timestamps shows.
    fs::write(out.join("new"), content(100, 9)).and_then(|()| fs::rename(out.join("new"), &key)).expect("replaced");
    File::open(&key).and_then(|file| file.set_modified(modified)).expect("set");
    let (given, taken) = connect(&mut source, &mut Destination::new(Some(out.clone()), false).expect("usable"), usize::MAX);
    assert!(message(given).contains("key: the file has changed") && taken.is_err());
    assert_eq!(fs::read_dir(&out).expect("listed").count(), 0);
}

#[test]
fn overwrite_merges_directories_and_never_follows_a_link() {
    let (dir, paths, out) = sample();
    let outside = dir.path().join("outside");
    fs::create_dir_all(out.join("tree")).and_then(|()| fs::create_dir(&outside)).expect("created");
    fs::write(out.join("tree/mine"), "kept").expect("written");
    symlink(&outside, out.join("tree/sub")).and_then(|()| symlink(outside.join("key"), out.join("tree/key"))).expect("linked");
    assert!(message(transfer(&paths, &out, false).1).contains("already exists"));
    for link in ["tree/sub", "tree/key"] {
        assert!(message(transfer(&paths, &out, true).1).contains(&format!("{link} already exists as a symbolic link")));
        fs::remove_file(out.join(link)).expect("still a link");
    }
    transfer(&paths, &out, true).1.expect("received");
    assert_eq!(fs::read_dir(&outside).expect("listed").count(), 0);
    fs::remove_file(out.join("tree/mine")).expect("still there");
    assert_eq!(listing(&out.join("tree")), listing(&paths[0]));
}

#[test]
fn what_cannot_arrive_whole_is_refused_before_anything_is_sent() {
    let (_dir, paths, _) = sample();
    let refusal = |paths: &[PathBuf]| Source::files(paths, Excludes::default()).err().expect("refused").to_string();
    assert!(refusal(&[paths[1].clone(), paths[1].clone()]).contains("already has an entry with this name"));
    assert!(refusal(&["/proc/version".into()]).contains("does not report its size"));
}

fn ends(paths: &[PathBuf], out: &Path) -> (Source, Destination) {
    (Source::files(paths, Excludes::default()).expect("readable"), Destination::new(Some(out.to_owned()), false).expect("usable"))
}

/// What both ends report, without the reasons.
fn notices((given, taken): Outcome) -> Vec<String> {
    let stored = taken.expect("received");
    assert_eq!(given.expect("sent"), stored);
    stored.notices.iter().map(|notice| notice.to_string().split(':').take(1).collect()).collect()
}

#[test]
fn a_changed_entry_costs_only_itself_when_the_transfer_resumes() {
    for (name, len) in [("key", 100), ("key", 99), ("key", 101), ("added", 5), ("sub/run", 0)] {
        let (dir, paths, out) = sample();
        let attempt = |limit| {
            let (mut source, mut destination) = ends(&paths, &out);
            connect(&mut source, &mut destination, limit)
        };
        assert!(attempt(1_500_000).1.is_err());
        fs::write(paths[0].join(name), content(len, 9)).and_then(|()| fs::remove_file(paths[0].join("z"))).expect("changed");
        assert_eq!(notices(attempt(100_000)), [""; 0]);
        let source = dir.path().join("in");
        assert_eq!(listing(&out), listing(&source));
    }
}

#[test]
fn a_file_that_changes_meanwhile_is_reported_and_the_others_arrive() {
    for (limit, expected) in [(10_000, "skipped tree/sub/run"), (1_400_000, "tree/sub/run")] {
        let (_dir, paths, out) = sample();
        let (mut source, mut destination) = ends(&paths, &out);
        fs::write(paths[0].join("key"), "edited before the receiver came").expect("written");
        assert!(connect(&mut source, &mut destination, limit).1.is_err());
        for name in ["sub/run", ".swap"] {
            fs::write(paths[0].join(name), "new").expect("written");
        }
        assert_eq!(notices(connect(&mut source, &mut destination, usize::MAX)), [expected]);
        assert_eq!(fs::read(out.join("tree/sub/run")).ok(), (limit > 100_000).then(|| content(70_000, 0o355)));
        assert_eq!(fs::read(out.join("tree/key")).expect("there"), b"edited before the receiver came");
        assert!(fs::read(out.join("single")).expect("there") == content(1_500_000, 1));
    }
}

#[test]
fn odd_entries_are_kept_or_reported() {
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::MetadataExt;

    let (_dir, [tree, _], out) = sample();
    let long = "x".repeat(250) + ".pdf";
    let paths = ["tree", ".env", "_env", &long].map(|name| tree.with_file_name(name));
    for path in paths[1..].iter().chain([&tree.join(std::ffi::OsStr::from_bytes(b"K\xf6ln"))]) {
        fs::write(path, "text").expect("written");
    }
    symlink("/usr/bin/python3", tree.join("python")).expect("linked");
    std::os::unix::net::UnixListener::bind(tree.join("socket")).expect("bound");
    File::create(tree.join("sparse")).and_then(|file| file.set_len(8 << 20)).expect("created");

    let second = format!("renamed _env to {}", super::super::layout::portable_name("_env"));
    let expected = [
        "renamed .env to _env",
        &second,
        "renamed tree/K\u{fffd}ln to tree/K%F6ln",
        "skipped tree/python",
        "skipped tree/socket",
    ];
    assert_eq!(notices(transfer(&paths, &out, false)), expected);
    assert!(out.join(long).exists() && out.join("tree/K%F6ln").exists() && fs::read_dir(&out).expect("listed").count() == 4);
    let sparse = out.join("tree/sparse").metadata().expect("there");
    assert!(sparse.len() == 8 << 20 && sparse.blocks() < 64, "{sparse:?}");
}

#[test]
fn links_that_lead_outside_are_created_only_on_request_whatever_an_earlier_attempt_has_staged() {
    let inside = [("here", "."), ("chain", "sub/link"), ("detour", "sub/empty/../../key"), ("dangling", "nothing")];
    let outside = [
        ("absolute", "/etc"),
        ("after-link", "here/../private"),
        ("after-nothing", "nothing/../key"),
        ("loop", "loop"),
        ("parent", ".."),
        ("sibling", "../single"),
        ("sub/up", "../../private"),
        ("through", "absolute/passwd"),
        ("to-link", "through"),
    ];
    for [earlier, later] in [[OutsideLinks::Create, OutsideLinks::Skip], [OutsideLinks::Skip, OutsideLinks::Create]] {
        let (_dir, paths, out) = sample();
        inside.iter().chain(&outside).for_each(|(name, to)| symlink(to, paths[0].join(name)).expect("linked"));
        let attempt = |outside_links, limit| {
            let (mut source, destination) = ends(&paths, &out);
            connect(&mut source, &mut destination.with_outside_links(outside_links), limit)
        };
        let check = |tree: &str, outside_links| {
            let exists = |(name, _): &(&str, &str)| out.join(tree).join(name).is_symlink();
            assert!(inside.iter().all(exists));
            assert_eq!(outside.each_ref().map(exists), [outside_links == OutsideLinks::Create; 9]);
        };
        assert!(attempt(earlier, 500_000).1.is_err());
        check("tree.causeway-part/data/tree", earlier);
        let skipped = outside.iter().filter(|_| later == OutsideLinks::Skip).map(|(name, _)| format!("skipped tree/{name}"));
        assert_eq!(notices(attempt(later, usize::MAX)), skipped.collect::<Vec<_>>());
        check("tree", later);
    }
}

#[test]
fn a_link_through_one_that_the_destination_has_is_skipped() {
    let (dir, paths, out) = sample();
    fs::create_dir(out.join("tree")).expect("created");
    symlink(dir.path(), out.join("tree/mine")).and_then(|()| symlink("sub", out.join("tree/near"))).expect("linked");
    for (name, to) in [("a", "mine"), ("b", "a/private"), ("c", "near/run")] {
        symlink(to, paths[0].join(name)).expect("linked");
    }
    assert_eq!(notices(transfer(&paths, &out, true)), ["skipped tree/a", "skipped tree/b"]);
    assert_eq!(["a", "b", "c", "mine"].map(|name| out.join("tree").join(name).is_symlink()), [false, false, true, true]);
}

#[test]
fn links_in_a_staging_directory_are_never_followed() {
    for planted in ["", "/lock", "/data", "/data/tree", "/data/tree/key"] {
        let (dir, paths, out) = sample();
        let (outside, link) = (dir.path().join("outside"), out.join(format!("tree.causeway-part{planted}")));
        fs::create_dir(&outside).and_then(|()| fs::create_dir_all(link.parent().expect("in out"))).expect("created");
        symlink(if planted.ends_with(['k', 'y']) { outside.join("file") } else { outside.clone() }, link).expect("linked");
        assert_eq!(notices(transfer(&paths, &out, false)), [""; 0]);
        assert_eq!(listing(&out.join("tree")), listing(&paths[0]));
        assert_eq!(fs::read_dir(&outside).expect("listed").count(), 0, "{planted}");
    }
}

#[test]
fn a_staged_file_that_disappears_or_shrinks_fails_the_transfer_and_is_sent_again() {
    for (name, is_removed) in [("tree/key", true), ("tree/key", false), ("single", true), ("single", false)] {
        let (dir, paths, out) = sample();
        let (mut source, mut destination) = ends(&paths, &out);
        assert!(connect(&mut source, &mut destination, 500_000).1.is_err());
        let staged = out.join("tree.causeway-part/data").join(name);
        if is_removed { fs::remove_file(staged) } else { fs::write(staged, "") }.expect("it is staged");
        assert!(message(connect(&mut source, &mut destination, usize::MAX).1).contains("another program"));
        drop(destination);
        assert_eq!(notices(transfer(&paths, &out, false)), [""; 0]);
        let source = dir.path().join("in");
        assert_eq!(listing(&out), listing(&source));
    }
}
