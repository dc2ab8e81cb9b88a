//! Who gets a connection to whom.

use std::time::Duration;

use expect_test::{Expect, expect};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::identity::{ANY_PEER, peer_name};

const PEER: Uuid = Uuid::from_u128(7);

fn authority(key: &str) -> Arc<Authority> {
    Authority::from_key_pem(key).unwrap().remove(0)
}

fn new_authority() -> Arc<Authority> {
    Arc::new(Authority::generate().unwrap())
}

fn admin(authority: &Authority) -> Credentials {
    let pem = authority.issue(&Identity::new_admin("ann"), Duration::from_secs(60)).unwrap();
    Credentials::from_pem(&pem).unwrap()
}

/// Connects and exchanges a byte. Returns whom the server has seen, or why one side refused.
async fn attempt(server: TlsServer, client: TlsClient, name: &str, protocol: Protocol) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = async {
        let (mut stream, identity) = server.accept(listener.accept().await?.0, protocol).await?;
        stream.write_all(b"x").await?;
        // Like a daemon, the server closes last.
        stream.read_to_end(&mut Vec::new()).await?;
        Ok::<_, io::Error>(identity.map_or("nobody".to_owned(), |identity| identity.to_string()))
    };
    let connecting = async {
        let stream = TcpStream::connect(address).await?;
        let mut stream = client.connect(stream, name.to_owned(), protocol).await?;
        stream.read_exact(&mut [0]).await?;
        stream.shutdown().await
    };
    let (served, connected) = tokio::join!(serving, connecting);
    match connected {
        Ok(()) => served.unwrap(),
        Err(error) => {
            served.unwrap_err();
            format!("refused: {error}")
        }
    }
}

#[track_caller]
fn check(found: &str, expected: Expect) {
    expected.assert_eq(found);
}

#[tokio::test]
async fn only_certificates_of_the_cluster_are_accepted() {
    let key = Authority::generate().unwrap().key_pem();
    let (peer, server) = peer_tls(&[authority(&key)], PEER).unwrap();
    let (foreign_peer, foreign_server) = peer_tls(&[new_authority()], PEER).unwrap();
    let attempt = |client, name| attempt(server.clone(), client, name, Protocol::Client);

    check(
        &attempt(peer.clone(), ANY_PEER).await,
        expect!["peer/00000000-0000-0000-0000-000000000007"],
    );
    let user = TlsClient::for_user(vec![admin(&authority(&key))]).unwrap();
    check(&attempt(user.clone(), ANY_PEER).await, expect!["admin/ann"]);
    let other = peer_name(Uuid::from_u128(8));
    check(
        &attempt(user.clone(), &other).await,
        expect!["refused: another daemon has this address"],
    );
    check(
        &attempt(foreign_peer, ANY_PEER).await,
        expect!["refused: the daemon belongs to a cluster for which there are no credentials here"],
    );
    let stranger = TlsClient::for_stranger(None).unwrap();
    check(
        &attempt(stranger, ANY_PEER).await,
        expect!["refused: received fatal alert: CertificateRequired"],
    );
    check(
        &super::tests::attempt(foreign_server, user, ANY_PEER, Protocol::Client).await,
        expect!["refused: the daemon belongs to a cluster for which there are no credentials here"],
    );
}

#[test]
fn credentials_know_when_they_have_expired() {
    let credentials = admin(&new_authority());
    let after = |secs| {
        let now = Duration::from_secs(UnixTime::now().as_secs() + secs);
        credentials.have_expired_at(UnixTime::since_unix_epoch(now))
    };
    assert_eq!([0, 30, 90].map(after), [false, false, true]);
}

#[tokio::test]
async fn a_user_of_several_clusters_shows_the_right_certificate() {
    let clusters = [(); 3].map(|()| new_authority());
    let user = TlsClient::for_user(clusters.iter().map(|it| admin(it)).collect()).unwrap();
    for authority in clusters {
        let (_, server) = peer_tls(&[authority], PEER).unwrap();
        let found = attempt(server, user.clone(), ANY_PEER, Protocol::Data).await;
        assert_eq!(found, "admin/ann");
    }
}

#[tokio::test]
async fn two_authorities_are_accepted_while_one_replaces_the_other() {
    let (old, new) = (new_authority(), new_authority());
    let users = [&old, &new].map(|it| TlsClient::for_user(vec![admin(it)]).unwrap());
    let peers = [
        vec![Arc::clone(&old)],
        vec![Arc::clone(&old), Arc::clone(&new)],
        vec![Arc::clone(&new), Arc::clone(&old)],
        vec![Arc::clone(&new)],
    ];
    let mut accepted = Vec::new();
    for authorities in &peers {
        let (_, server) = peer_tls(authorities, PEER).unwrap();
        let others = peers.iter().map(|it| peer_tls(it, PEER).unwrap().0);
        let mut row = String::new();
        for client in users.iter().cloned().chain(others) {
            let found = attempt(server.clone(), client, ANY_PEER, Protocol::Data).await;
            row.push(if found.starts_with("refused") { '-' } else { 'x' });
        }
        accepted.push(row);
    }
    // Two users, and peers in the four steps.
    assert_eq!(accepted, ["x-xxx-", "xxxxxx", "xxxxxx", "-x-xxx"]);
}

#[tokio::test]
async fn a_user_cannot_pretend_to_be_a_peer() {
    let key = Authority::generate().unwrap().key_pem();
    // The server's side of a peer, with the certificate of a user.
    let (_, mut server) = peer_tls(&[authority(&key)], PEER).unwrap();
    let mut config = ServerConfig::clone(&server.authenticated);
    let certificate = certified(admin(&authority(&key))).unwrap();
    config.cert_resolver = Arc::new(rustls::sign::SingleCertAndKey::from(certificate));
    server.authenticated = Arc::new(config);
    let (peer, _) = peer_tls(&[authority(&key)], PEER).unwrap();
    let found = attempt(server, peer, ANY_PEER, Protocol::Member).await;
    assert!(found.starts_with("refused: "), "{found}");
}

#[tokio::test]
async fn strangers_may_ask_the_right_cluster_for_credentials() {
    let authority = new_authority();
    let fingerprint = authority.fingerprint();
    let (_, server) = peer_tls(&[authority], PEER).unwrap();
    let attempt = async |expected| {
        let client = TlsClient::for_stranger(expected).unwrap();
        attempt(server.clone(), client, ANY_PEER, Protocol::Credentials).await
    };
    check(&attempt(None).await, expect!["nobody"]);
    check(&attempt(Some(fingerprint)).await, expect!["nobody"]);
    check(
        &attempt(Some(Uuid::from_u128(1))).await,
        expect!["refused: the daemon belongs to a cluster for which there are no credentials here"],
    );
}

#[test]
fn only_the_end_of_a_users_certificate_depends_on_a_clock() {
    let authority = new_authority();
    let roots = || Arc::new(roots([authority.certificate()]).unwrap());
    let at = |year: i32| {
        let date = rcgen::date_time_ymd(year, 7, 1).unix_timestamp();
        UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(date).unwrap()))
    };
    let accepted = Accepted::known(roots()).unwrap();
    let clients = WebPkiClientVerifier::builder_with_provider(roots(), provider()).build();
    let clients = AnyBeginning(clients.unwrap());
    let (peer, user) = (authority.issue_to_peer(PEER).unwrap(), admin(&authority));
    let years = [1970, 2000, 2025, 2100];
    let name = ServerName::try_from(ANY_PEER).unwrap();
    for year in years {
        let now = at(year);
        accepted.verify_server_cert(&peer.certificate, &[], &name, &[], now).unwrap();
        clients.verify_client_cert(&peer.certificate, &[], now).unwrap();
    }
    let users = years.map(|year| clients.verify_client_cert(&user.certificate, &[], at(year)));
    assert_eq!(users.map(|it| it.is_ok()), [true, true, true, false]);
    assert!(user.are_valid() && user.verify(at(2025)).is_err() && !user.have_expired_at(at(2025)));
}

#[test]
fn the_first_message_is_short_with_any_number_of_clusters() {
    for clusters in [1, NAMES_MAX, 200] {
        let credentials = (0..clusters).map(|_| admin(&new_authority())).collect();
        let client = TlsClient::for_user(credentials).unwrap();
        let name = ServerName::try_from(ANY_PEER).unwrap();
        let mut connection = rustls::ClientConnection::new(client.config, name).unwrap();
        let mut first = Vec::new();
        connection.write_tls(&mut first).unwrap();
        assert!(first.len() <= 4096, "{} bytes with {clusters} clusters", first.len());
    }
}

#[test]
fn the_protocol_is_known_from_the_first_message() {
    let client = TlsClient::for_stranger(None).unwrap();
    for protocol in Protocol::ALL {
        let name = ServerName::try_from(ANY_PEER).unwrap();
        let alpn = vec![protocol.name().to_vec()];
        let config = Arc::clone(&client.config);
        let mut connection = rustls::ClientConnection::new_with_alpn(config, name, alpn).unwrap();
        let mut hello = Vec::new();
        connection.write_tls(&mut hello).unwrap();
        assert_eq!(Protocol::of_client(&hello).unwrap(), Some(protocol));
        for length in 0..hello.len() {
            assert_eq!(Protocol::of_client(&hello[..length]).unwrap(), None, "{length} bytes");
        }
    }
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"PRI * HTTP/2.0\r\n", &[0; 100]] {
        assert!(Protocol::of_client(garbage).is_err(), "{garbage:?}");
    }
}
