//! What releases stored is taken up by the program of today: `control/tests/stored`.

use std::fs;
use std::path::Path;

use causeway_control::testing::stored;

use crate::harness::{Home, write_secret};

#[tokio::test]
async fn a_node_goes_on_with_the_identity_and_the_server_key_that_each_release_stored() {
    for release in stored::RELEASES {
        start_on(&stored::dir(release)).await;
    }
}

async fn start_on(release: &Path) {
    let home = Home::new();
    stored::copy(&release.join("data"), &home.path("data")).unwrap();
    write_secret(&home.path("mesh.key"), &fs::read_to_string(release.join("mesh.key")).unwrap());
    let server_key = format!("[derp]\nserver_key_file = '{}'\n", home.path("data/derp-server.key").display());
    let config = fs::read_to_string(&home.config).unwrap().replace("[derp]\n", &server_key);
    fs::write(&home.config, config).unwrap();

    let nodes: serde_json::Value = serde_json::from_slice(&fs::read(release.join("nodes.json")).unwrap()).unwrap();
    let said = nodes.as_array().unwrap().iter().find(|node| node["name"] == "a-1").unwrap();
    let node = home.start(&[]).await;
    assert_eq!(said["node_id"], node.ready.node_id);
    assert_eq!(said["derp_public_key"], node.ready.derp_public_key);
    node.until_ready().await;
    node.kill().await;
}
