#![allow(clippy::unwrap_used, clippy::unwrap_in_result, reason = "tests")]

use std::io::{Read as _, Write as _};
use std::sync::Arc;

use rustls::{
    CipherSuite, ClientConfig, ClientConnection, Connection, Error, NamedGroup, RootCertStore, ServerConfig, ServerConnection,
};
use rustls_pki_types::PrivatePkcs8KeyDer;

use super::*;

const LIBRARIES: [Library; 2] = [Library::AwsLc, Library::Ring];
const GCM: [CipherSuite; 2] = [CipherSuite::TLS13_AES_256_GCM_SHA384, CipherSuite::TLS13_AES_128_GCM_SHA256];

fn records(from: &mut Connection) -> Vec<u8> {
    let mut records = Vec::new();
    while from.write_tls(&mut records).unwrap() > 0 {}
    records
}

fn receive(to: &mut Connection, mut records: &[u8]) -> Result<Vec<u8>, Error> {
    let mut plaintext = Vec::new();
    while !records.is_empty() {
        to.read_tls(&mut records).unwrap();
        let mut piece = vec![0; to.process_new_packets()?.plaintext_bytes_to_read()];
        to.reader().read_exact(&mut piece).unwrap();
        plaintext.extend(piece);
    }
    Ok(plaintext)
}

/// A client with the stock provider, and a server with `library`.
fn connect(library: Library, suite: CipherSuite) -> (Connection, Connection) {
    let minted = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(minted.signing_key.serialize_der());
    let server = ServerConfig::builder_with_provider(library.provider().into()).with_safe_default_protocol_versions().unwrap();
    let server = server.with_no_client_auth().with_single_cert(vec![minted.cert.der().clone()], key.into()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(minted.cert.der().clone()).unwrap();
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.retain(|offered| offered.suite() == suite);
    let client = ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions().unwrap();
    let client = Arc::new(client.with_root_certificates(roots).with_no_client_auth());
    let mut client = Connection::from(ClientConnection::new(client, "localhost".try_into().unwrap()).unwrap());
    let mut server = Connection::from(ServerConnection::new(server.into()).unwrap());
    while server.is_handshaking() {
        receive(&mut server, &records(&mut client)).unwrap();
        receive(&mut client, &records(&mut server)).unwrap();
    }
    (client, server)
}

#[test]
fn ring_is_chosen_only_where_aws_lc_leaves_vaes_unused() {
    let choice = |has_vaes, has_avx512| Cpu { has_vaes, has_avx512 }.fastest_library();
    assert_eq!(choice(true, false), Library::Ring, "Zen 3");
    assert_eq!(choice(true, true), Library::AwsLc, "Ice Lake and Zen 4");
    assert_eq!(choice(false, true), Library::AwsLc, "Skylake");
    assert_eq!(choice(false, false), Library::AwsLc, "Zen 2 and ARM");
}

#[test]
fn ring_replaces_two_suites_and_keeps_their_order() {
    let [stock, ours] = LIBRARIES.map(|library| library.provider().cipher_suites);
    assert_eq!(stock, ours);
    let address = |suite: &rustls::SupportedCipherSuite| suite.tls13().map(std::ptr::from_ref);
    let replaced = stock.iter().zip(&ours).filter(|(stock, ours)| address(stock) != address(ours));
    assert_eq!(replaced.map(|(suite, _)| suite.suite()).collect::<Vec<_>>(), GCM);
}

#[test]
fn both_libraries_exchange_data_with_a_stock_peer_across_key_updates() {
    for library in LIBRARIES {
        for suite in GCM {
            let (mut client, mut server) = connect(library, suite);
            assert_eq!(server.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519MLKEM768);
            for len in [1, 15, 16, 1_437, 16_384, 50_000] {
                let sent: Vec<u8> = (0..=250).cycle().take(len).collect();
                client.writer().write_all(&sent).unwrap();
                assert_eq!(receive(&mut server, &records(&mut client)).unwrap(), sent);
                server.writer().write_all(&sent).unwrap();
                assert_eq!(receive(&mut client, &records(&mut server)).unwrap(), sent);
                client.refresh_traffic_keys().unwrap();
            }
        }
    }
}

#[test]
fn altered_replayed_and_truncated_records_are_refused() {
    let changes: [fn(&mut Vec<u8>); 3] =
        [|record| record[6] ^= 1, |record| record.extend_from_within(..), |record| *record = vec![23, 3, 3, 0, 1, 0]];
    for library in LIBRARIES {
        for change in changes {
            let (mut client, mut server) = connect(library, GCM[1]);
            client.writer().write_all(b"packet").unwrap();
            let mut record = records(&mut client);
            change(&mut record);
            assert_eq!(receive(&mut server, &record), Err(Error::DecryptError));
        }
    }
}

#[test]
fn an_embedding_program_still_has_a_default_provider() {
    assert_eq!(ClientConfig::builder().crypto_provider().cipher_suites, aws_lc_rs::DEFAULT_CIPHER_SUITES);
}
