//! What a node refuses to start with: each gives an exit code, and a message that names the thing and what to do.

use std::fs;

use crate::harness::{Home, MESH_KEY, write_secret};

#[tokio::test]
async fn bad_configurations_end_with_code_2_before_anything_is_made() {
    let home = Home::new();
    write_secret(&home.path("bad.key"), "not a key");
    let bad_key = format!("mesh_key_file={}", home.path("bad.key").display());
    let missing_key = format!("mesh_key_file={}", home.path("none.key").display());
    let cases: [(&[&str], &[&str]); 8] = [
        (&["--set", "region.colour=red"], &["--set region.colour=red", "unknown field `colour`"]),
        (&["--set", "region.id=0"], &["node.toml: region.id: ", "from 1"]),
        (&["--set", "name="], &["node.toml: name: ", "unique"]),
        (&["--set", &bad_key], &["node.toml: mesh_key_file: ", "bad.key", "64 hex digits"]),
        (&["--set", &missing_key], &["node.toml: mesh_key_file: ", "none.key", "cannot read"]),
        (&["--set", "tls.self_signed=false"], &["node.toml: tls: ", "cert_file and key_file"]),
        (&["--set", "derp.listen=somewhere"], &["node.toml: derp.listen: ", "ADDRESS:PORT"]),
        (&["--no-such-flag"], &["--no-such-flag"]),
    ];
    for (arguments, named) in cases {
        let (code, _, error) = home.run(arguments).await;
        assert_eq!(code, Some(2), "{arguments:?}: {error}");
        for wanted in named {
            assert!(error.contains(wanted), "{arguments:?}: `{wanted}` is not in: {error}");
        }
    }
    fs::write(&home.config, "name = 'a-1'\n[region]\nid = 901\ncode = 'a'\n[regoin]\n").unwrap();
    let (code, _, error) = home.run(&[]).await;
    assert!(code == Some(2) && error.contains("regoin") && error.contains("line 5"), "{error}");
    fs::remove_file(&home.config).unwrap();
    let (code, _, error) = home.run(&[]).await;
    assert!(code == Some(2) && error.contains("node.toml: cannot read the configuration file"), "{error}");
    assert!(!home.path("data").exists(), "nothing was made");
}

#[tokio::test]
async fn a_configuration_without_a_region_says_so() {
    let home = Home::new();
    let text = fs::read_to_string(&home.config).unwrap().replace("[region]\nid = 901\ncode = 'a'\n", "");
    fs::write(&home.config, text).unwrap();
    let (code, _, error) = home.run(&[]).await;
    assert!(code == Some(2) && error.contains("region: is missing: add a [region] section"), "{error}");
}

#[tokio::test]
async fn check_and_print_start_nothing_and_show_no_secret() {
    let home = Home::new();
    assert_eq!(home.run(&["--check"]).await, (Some(0), String::new(), String::new()));
    let (code, printed, _) = home.run(&["--print-config", "--set", "mesh.stripes=3"]).await;
    assert_eq!(code, Some(0));
    assert!(printed.contains("stripes = 3") && printed.contains("connections = 50000"), "{printed}");
    assert!(!printed.contains(MESH_KEY));
    assert!(!home.path("data").exists());
}

#[tokio::test]
async fn what_would_end_the_start_is_found_by_check() {
    let home = Home::new();
    let at = |name: &str| home.path(name).display().to_string();
    fs::write(home.path("junk"), "hello").unwrap();
    fs::write(home.path("seeds.json"), "[\"nowhere\"]").unwrap();
    std::os::unix::fs::symlink(home.path("nowhere"), home.path("link")).unwrap();
    let files = |cert: &str, key: &str| {
        vec!["tls.self_signed=false".to_owned(), format!("tls.cert_file={}", at(cert)), format!("tls.key_file={}", at(key))]
    };
    let cases = [
        (files("none.pem", "none.key"), "tls.cert_file: "),
        (files("junk", "junk"), "tls.cert_file: "),
        (vec![format!("data_dir={}", at("junk/data"))], "data_dir: "),
        (vec!["data_dir=/proc/none/data".to_owned()], "data_dir: "),
        (vec![format!("derp.server_key_file={}", at("junk/derp.key"))], "derp.server_key_file: "),
        (vec![format!("derp.server_key_file={}", at("link"))], "derp.server_key_file: "),
        (vec!["otlp.endpoint=http://".to_owned()], "otlp.endpoint: "),
        (vec![format!("operator.socket={}", at("junk"))], "operator.socket: "),
        (vec!["derp.listen=127.0.0.1:38443".to_owned(), "metrics.listen=0.0.0.0:38443".to_owned()], "metrics.listen: "),
        // 192.0.2.0/24 is nobody's.
        (vec!["derp.listen=192.0.2.1:38443".to_owned()], "derp.listen: "),
        (vec!["stun.listen=192.0.2.1:38443".to_owned()], "stun.listen: "),
    ];
    for (settings, field) in cases {
        let sets: Vec<&str> = settings.iter().flat_map(|set| ["--set", set]).collect();
        let (code, _, error) = home.run(&sets).await;
        assert!(matches!(code, Some(1 | 2)), "{settings:?} starts: {error}");
        let (code, _, error) = home.run(&[&sets[..], &["--check"]].concat()).await;
        assert!(code == Some(2) && error.contains(&format!("node.toml: {field}")), "{settings:?}: {error}");
    }
    // An allow list counts without a bad line, which somebody should look at.
    fs::write(home.path("allow"), format!("nodekey:{}\nnodekey:12\n", "5a".repeat(32))).unwrap();
    let sets = ["--set", "admission.sources=['allow_file']", "--set", &format!("admission.allow_file={}", at("allow"))];
    let (code, _, told) = home.run(&[&["--check"], &sets[..]].concat()).await;
    assert!(code == Some(0) && told.contains("admission.allow_file: ") && told.contains("line 2: expected"), "{told}");
    // A list of nobody lets nobody in.
    fs::write(home.path("allow"), "").unwrap();
    let (code, _, told) = home.run(&[&["--check"], &sets[..]].concat()).await;
    assert!(code == Some(0) && told.contains("lists no keys"), "{told}");
    // Seeds may come later, but what is there must be right.
    let (code, _, error) = home.run(&["--check", "--set", &format!("discovery.file={}", at("seeds.json"))]).await;
    assert!(code == Some(2) && error.contains("discovery.file: ") && error.contains("nowhere"), "{error}");
}

#[tokio::test]
async fn an_empty_self_signed_certificate_fails_check_and_start_with_its_path() {
    let home = Home::new();
    home.start(&[]).await.stop().await;
    let file = fs::read_dir(home.path("data/tls")).unwrap().next().unwrap().unwrap().path();
    assert_eq!(home.run(&["--check"]).await.0, Some(0));
    fs::write(&file, "").unwrap();
    for (arguments, expected) in [(&["--check"][..], 2), (&[], 1)] {
        let (code, _, error) = home.run(arguments).await;
        assert_eq!(code, Some(expected), "{error}");
        assert!(error.contains(&format!("tls.self_signed: {}: ", file.display())) && error.contains("remove it"), "{error}");
    }
    assert_eq!(fs::read(&file).unwrap(), b"", "the pin does not change without the operator");
    fs::remove_file(&file).unwrap();
    home.start(&[]).await.stop().await;
}

#[tokio::test]
async fn a_mesh_address_that_the_seeds_cannot_dial_is_reported() {
    let home = Home::new();
    // `--check` dials no seed.
    for (mesh, seed, is_reported) in [
        ("localhost:7443", "192.0.2.1:7443", true),
        ("127.0.0.1:7443", "b-1.example:7443", true),
        ("[::1]:7443", "[2001:db8::1]:7443", true),
        ("0.0.0.0:7443", "127.0.0.2:7443", true),
        ("[::]:7443", "192.0.2.1:7443", true),
        ("localhost:7443", "127.0.0.2:7443", false),
        ("127.0.0.1:7443", "b-1.localhost:7443", false),
        ("192.0.2.2:7443", "192.0.2.1:7443", false),
    ] {
        let (mesh, seed) = (format!("advertise.mesh='{mesh}'"), format!("discovery.static=['{seed}']"));
        let (code, _, output) = home.run(&["--check", "--set", &mesh, "--set", &seed]).await;
        assert_eq!((code, output.contains("warning: advertise.mesh: ")), (Some(0), is_reported), "{mesh} {seed}: {output}");
    }
}

#[tokio::test]
async fn a_running_node_does_not_make_check_fail() {
    let home = Home::new();
    let node = home.start(&[]).await;
    let (listen, name) = (format!("derp.listen={}", node.ready.listeners.derp), "name=b-7");
    let (code, _, told) = home.run(&["--check", "--set", &listen]).await;
    assert!(code == Some(0) && told.contains("derp.listen: ") && told.contains("in use"), "{told}");
    let (code, _, error) = home.run(&["--check", "--set", name]).await;
    assert!(code == Some(2) && error.contains("data directory of node `a-1`"), "{error}");
    node.stop().await;
}

#[tokio::test]
async fn a_taken_port_names_the_field_and_the_address() {
    let home = Home::new();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    for field in ["derp.listen", "derp.plain_http_listen", "mesh.listen", "metrics.listen", "operator.listen"] {
        let (code, _, error) = home.run(&["--set", &format!("{field}={address}")]).await;
        assert_eq!(code, Some(1), "{error}");
        let wanted = format!("causewayd: error: {field}: cannot listen on {address}: ");
        assert!(error.contains(&wanted) && error.contains("choose another port"), "{error}");
        assert!(!home.path("data/operator.sock").exists(), "nothing half started");
    }
}

#[tokio::test]
async fn a_taken_default_port_for_metrics_does_not_end_the_start() {
    // Whoever has it now, this test or another program, it is taken.
    let _taken = std::net::TcpListener::bind("127.0.0.1:9090");
    let home = Home::new();
    let node = home.start(&["--set", "metrics.listen=127.0.0.1:9090"]).await;
    assert_ne!(node.metrics_address(), "127.0.0.1:9090");
    assert!(node.metrics().await.contains("causeway_process"));
    assert!(node.log().contains(node.metrics_address()), "{}", node.log());
    node.kill().await;
}

#[tokio::test]
async fn a_data_directory_belongs_to_one_process_and_one_node() {
    let home = Home::new();
    let node = home.start(&[]).await;
    let (code, _, error) = home.run(&[]).await;
    let dir = home.path("data").display().to_string();
    assert!(code == Some(1) && error.contains(&dir) && error.contains("use"), "{error}");
    let epoch = node.ready.epoch;
    node.stop().await;

    let (code, _, error) = home.run(&["--set", "name=b-7"]).await;
    assert!(code == Some(1) && error.contains(&dir) && error.contains("a-1"), "{error}");

    let again = home.start(&[]).await;
    assert!(again.ready.epoch > epoch, "each start raises the epoch");
    again.stop().await;
}

#[tokio::test]
async fn a_socket_path_that_is_too_long_or_something_else_is_named() {
    let home = Home::new();
    let long = format!("operator.socket={}/{}", home.path("x").display(), "s".repeat(120));
    let (code, _, error) = home.run(&["--set", &long]).await;
    assert!(code == Some(1) && error.contains("operator.socket: ") && error.contains("shorter path"), "{error}");
    fs::write(home.path("file"), "").unwrap();
    let (code, _, error) = home.run(&["--set", &format!("operator.socket={}", home.path("file").display())]).await;
    assert!(code == Some(1) && error.contains("operator.socket: ") && error.contains("not a socket"), "{error}");
    assert!(home.path("file").exists(), "never removed");
}
