//! Tests of migrating a session to another process.

use super::*;

/// Copies back what comes, as the other end of a service would.
async fn echo(stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite) {
    let (mut reading, mut writing) = tokio::io::split(stream);
    if tokio::io::copy(&mut reading, &mut writing).await.is_ok() {
        drop(writing.shutdown().await);
    }
}

/// The first stream's service stays in the old process, and its bytes pass through there. A second stream belongs to
/// the new process.
#[tokio::test(start_paused = true)]
async fn a_session_moves_again_and_again_while_data_flows() {
    let (mut pair, stream, first) = Pair::new(config()).await;
    let data = bytes(3_000_000);
    let (expected, sent) = (data.clone(), Arc::new(AtomicUsize::new(0)));
    let (mut reading, mut writing) = tokio::io::split(stream);
    let count = Arc::clone(&sent);
    pair.tasks.spawn(async move {
        for chunk in data.chunks(10_000) {
            writing.write_all(chunk).await.unwrap();
            count.fetch_add(chunk.len(), Ordering::Relaxed);
            sleep(Duration::from_millis(1)).await;
        }
        writing.shutdown().await.unwrap();
    });
    let heard = pair.tasks.spawn(async move {
        let mut heard = Vec::new();
        reading.read_to_end(&mut heard).await.unwrap();
        heard
    });
    let mut connection = first;
    for round in 1..=5 {
        while sent.load(Ordering::Relaxed) < round * 400_000 {
            sleep(Duration::from_millis(1)).await;
        }
        // A refused migration resumes the session unchanged.
        drop(pair.server.carriers().stand_still().await.unwrap());
        let standing = pair.server.carriers().stand_still().await.unwrap();
        assert!(pair.server.carriers().stand_still().await.is_none(), "once at a time");
        let Restored { session: server, driver, streams } = Session::restore(standing.state(), config()).unwrap();
        let away = standing.give_away().unwrap();
        assert_eq!(streams.len(), 1);
        pair.tasks.spawn(driver);
        for (id, mut stream) in streams {
            let mut there = away.go_on(id).unwrap();
            assert!(away.go_on(id).is_none(), "it has gone on");
            pair.tasks.spawn(async move { drop(tokio::io::copy_bidirectional(&mut stream, &mut there).await) });
        }
        let accepting = server.clone();
        let echoes = pair.tasks.clone();
        pair.tasks.spawn(async move {
            while let Some(stream) = accepting.accept().await {
                echoes.spawn(echo(stream));
            }
        });
        let before = std::mem::replace(&mut pair.server, server);
        before.carriers().ended().await;
        assert_eq!(before.carriers().end(), Some(SessionEnd::Moved));
        connection.abort();
        let (near, far) = (duplex(PIPE_LEN), duplex(PIPE_LEN));
        connection = pair.tasks.spawn(forward(near.1, far.0));
        pair.tasks.spawn(pair.client.carriers().carry(near.0, BytesMut::new(), BytesMut::new()));
        pair.tasks.spawn(pair.server.carriers().carry(far.1, BytesMut::new(), BytesMut::new()));
        let mut own = pair.client.open().unwrap();
        own.write_all(b"?").await.unwrap();
        assert_eq!(own.read_u8().await.unwrap(), b'?');
    }
    let heard = timeout(Duration::from_secs(600), heard).await.unwrap().unwrap();
    assert!(heard == expected, "{} of {} bytes", heard.len(), expected.len());
}

#[tokio::test(start_paused = true)]
async fn streams_whose_session_is_lost_on_the_way_break_off() {
    let (pair, _stream, _first) = Pair::new(config()).await;
    let mut second = pair.client.open().unwrap();
    second.write_all(b"x").await.unwrap();
    assert_eq!(second.read_u8().await.unwrap(), b'x');
    let standing = pair.server.carriers().stand_still().await.unwrap();
    assert_eq!(Session::restore(&standing.state()[..9], config()).err(), Some(RestoreError::Short));
    let Restored { session: server, driver, mut streams } = Session::restore(standing.state(), config()).unwrap();
    let away = standing.give_away().unwrap();
    drop((server, driver, away));
    for (_, stream) in &mut streams {
        assert_eq!(stream.read_u8().await.unwrap_err().kind(), std::io::ErrorKind::ConnectionAborted);
    }

    let (pair, _stream, _first) = Pair::new(config()).await;
    let standing = pair.server.carriers().stand_still().await.unwrap();
    pair.server.carriers().abort(SessionEnd::Replaced);
    assert!(standing.give_away().is_none(), "it is over");
}
