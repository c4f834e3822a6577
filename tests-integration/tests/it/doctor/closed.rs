//! `doctor --speed` on relays that refuse a random key.

use std::time::Duration;

use causeway_client::probe::DOCTOR_APP_NAME;
use causeway_client::{ClientBuilder, Endpoint, Trust};
use causeway_proto::key::NodePrivate;
use causeway_rpc::wire::networks::AdmitDoctorRequest;
use causeway_rpc::wire::networks::networks_client::NetworksClient;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::channel_to;

use super::*;

async fn doctor_and_client_are_apart(cluster: &Cluster, mut client: TestClient) -> anyhow::Result<()> {
    let node = &cluster.node("a-1").listeners;
    let key = NodePrivate::generate();
    let request = AdmitDoctorRequest { key: key.public().as_bytes().to_vec().into(), servers: 1 };
    NetworksClient::new(channel_to(Path::new(&node.operator_socket)).await?).admit_doctor(request).await?;
    ensure!(TestClient::connect_as(cluster, "a-1", key.clone()).await.is_err(), "the key was admitted as a client's");

    let builder =
        ClientBuilder::new(key.clone()).endpoint(Endpoint::new(&node.derp)?).trust(Trust::ca_file(&cluster.ready().ca_file)?);
    let mut doctor = TestClient::connect_by(builder.app_name(DOCTOR_APP_NAME), "a-1", key).await?;
    client.send(doctor.key(), b"to the doctor").await?;
    client.ping().await?;
    doctor.send(client.key(), b"to the client").await?;
    doctor.send(doctor.key(), b"echo").await?;
    doctor.expect(doctor.key(), b"echo").await?;
    client.send(client.key(), b"echo").await?;
    client.expect(client.key(), b"echo").await?;
    ensure!(client.packet_within(Duration::ZERO).await?.is_none() && cluster.presence("a-1", doctor.key()).await?.is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_operator_measures_a_closed_relay_and_others_learn_why() -> anyhow::Result<()> {
    let key = NodePrivate::generate();
    let list = tempfile::NamedTempFile::new()?;
    std::fs::write(&list, key.public().to_text())?;
    let allow_file = format!("admission.allow_file={}", list.path().display());
    let cluster =
        Cluster::start(2, 1, &[r#"admission.sources=["allow_file"]"#, &allow_file, "operator.listen=127.0.0.1:0"]).await?;
    let node = &cluster.node("a-1").listeners;
    let file = |name: &str| cluster.dir().join(name).display().to_string();
    let speed_of_b = async |arguments: &[&str], text: &str| {
        let found = diagnose(&cluster.ready().ca_file, &[arguments, &["--speed"]].concat()).await?;
        ensure!(checks(&found, "b-1", "step", "speed").iter().any(|check| check.to_string().contains(text)), "{found:#}");
        Ok(())
    };
    let operator = ["--socket", &node.operator_socket];
    speed_of_b(&operator, "Mbit/s").await?;
    speed_of_b(&[&format!("https://{}/derpmap", node.derp), "--socket", &file("absent")], "add --ssh").await?;
    doctor_and_client_are_apart(&cluster, TestClient::connect_as(&cluster, "a-1", key).await?).await?;

    cluster.causeway_json("a-1", &["operator-ca", "new", "--dir", &file("ca")]).await?;
    cluster.causeway_json("a-1", &["operator-ca", "issue", "vic", "--role", "viewer", "--dir", &file("ca")]).await?;
    cluster.causeway_json("a-1", &["cluster", "access", "--operator-ca", &file("ca/operator-ca.pem")]).await?;
    cluster.wait_agreed().await?;
    let [cert, key, ca] = ["ca/vic.pem", "ca/vic-key.pem", "fleet/fleet-ca.pem"].map(file);
    speed_of_b(&["--endpoint", &node.operator, "--cert", &cert, "--key", &key, "--ca", &ca], "a viewer cannot").await?;

    cluster.kill("b-1").await?;
    speed_of_b(&operator, "an earlier check has failed").await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}
