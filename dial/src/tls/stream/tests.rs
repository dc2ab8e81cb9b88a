//! Streams with each other, and with those of `rustls`. In tests, keys are replaced after a hundred records.

use std::time::Duration;

use rustls::crypto::{CryptoProvider, aws_lc_rs, ring};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use uuid::Uuid;

use super::*;
use crate::identity::ANY_PEER;
use crate::tls::{ClientStream, ServerStream};
use crate::{Authority, Protocol, peer_tls};

async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (stream, listener.accept().await.unwrap().0)
}

async fn connected() -> (ClientStream, ServerStream) {
    let authority = Arc::new(Authority::generate().unwrap());
    let (client, server) = peer_tls(&[authority], Uuid::from_u128(7)).unwrap();
    let (stream, accepted) = sockets().await;
    let connecting = client.connect(stream, ANY_PEER.to_owned(), Protocol::Data);
    let accepting = server.accept(accepted, Protocol::Data);
    let (client, server) = tokio::join!(connecting, accepting);
    (client.unwrap(), server.unwrap().0)
}

/// Sends `data` in parts of all sizes.
async fn send<S: Side>(mut writer: TlsWriter<S>, data: &[u8]) -> TlsWriter<S> {
    let (mut sent, mut length) = (0, 1);
    while sent < data.len() {
        let end = data.len().min(sent + length);
        let middle = sent + (end - sent) / 3;
        let parts = [&data[sent..middle], &[], &data[middle..end]].map(IoSlice::new);
        sent += writer.write_vectored(&parts).await.unwrap();
        length = length * 3 % 200_003;
    }
    writer.flush().await.unwrap();
    writer
}

async fn receive<S: Side>(mut reader: TlsReader<S>, length: usize) -> Vec<u8> {
    let (mut data, mut size) = (Vec::new(), 1);
    while data.len() < length {
        let mut buffer = vec![0; size];
        let count = reader.read(&mut buffer).await.unwrap();
        assert!(count > 0, "{} of {length} bytes", data.len());
        data.extend_from_slice(&buffer[..count]);
        size = size * 5 % 100_003;
    }
    assert_eq!(reader.read(&mut [0]).await.unwrap(), 0, "more than was sent");
    data
}

#[tokio::test]
async fn both_directions_carry_data_at_the_same_time() {
    let data: Vec<u8> = (0..8_000_000_u32).map(|at| (at % 251) as u8).collect();
    let (client, server) = connected().await;
    let (client_reader, client_writer) = client.into_inner();
    let (server_reader, server_writer) = server.into_inner();
    let sending = async { send(client_writer, &data).await.shutdown().await.unwrap() };
    let answering = async { send(server_writer, &data).await.shutdown().await.unwrap() };
    let transfers = async {
        tokio::join!(
            sending,
            answering,
            receive(client_reader, data.len()),
            receive(server_reader, data.len())
        )
    };
    let limited = tokio::time::timeout(Duration::from_secs(60), transfers).await;
    let ((), (), at_client, at_server) = limited.expect("no deadlock");
    assert!(at_client == data && at_server == data);
}

#[tokio::test]
async fn an_end_without_a_goodbye_is_an_error() {
    let (client, mut server) = connected().await;
    drop(client);
    let error = server.read(&mut [0]).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
}

/// Earlier releases use its record layer.
#[tokio::test]
async fn rustls_understands_each_cipher_and_key_update() {
    let (client, server) =
        peer_tls(&[Arc::new(Authority::generate().unwrap())], Uuid::nil()).unwrap();
    for suite in ring::ALL_CIPHER_SUITES.iter().filter(|it| it.tls13().is_some()) {
        let provider =
            CryptoProvider { cipher_suites: vec![*suite], ..aws_lc_rs::default_provider() };
        let config = rustls::ServerConfig::builder_with_provider(provider.into());
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let mut config = config.with_cert_resolver(Arc::clone(&server.open.cert_resolver));
        config.send_tls13_tickets = 0;
        let (stream, accepted) = sockets().await;
        let (ours, theirs) = tokio::join!(
            client.connect(stream, ANY_PEER.to_owned(), Protocol::Data),
            tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(accepted)
        );
        let (mut ours, mut theirs) = (ours.unwrap(), theirs.unwrap());
        for number in 0..300 {
            if number == 7 {
                theirs.get_mut().1.refresh_traffic_keys().unwrap();
            }
            ours.write_u32(number).await.unwrap();
            assert_eq!(theirs.read_u32().await.unwrap(), number);
            theirs.write_u32(number).await.unwrap();
            assert_eq!(ours.read_u32().await.unwrap(), number);
        }
        ours.shutdown().await.unwrap();
        assert_eq!(theirs.read(&mut [0]).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn a_changed_repeated_or_missing_record_ends_the_connection() {
    const LENGTH: usize = 23;
    for fault in 0..LENGTH + 2 {
        let (client, mut server) = connected().await;
        let (_reader, mut writer) = client.into_inner();
        writer.encrypt(ContentType::ApplicationData, &b"a"[..]).unwrap();
        match fault {
            ..LENGTH => writer.outgoing[fault] ^= 1,
            LENGTH => writer.outgoing.extend_from_within(..),
            _ => writer.outgoing.clear(),
        }
        writer.write_all(&[0; 1000]).await.unwrap();
        let error = server.read_u16().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "fault {fault}");
        assert!(server.read_u8().await.is_err() && server.write_u8(0).await.is_err());
    }
}
