//! These tests use real time with short timeouts, so they check only lower bounds.

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    time::{sleep, timeout},
};

use super::*;

const IDLE: Duration = Duration::from_millis(1500);
const HEAD: Duration = Duration::from_millis(300);
const TIMEOUTS: Timeouts = Timeouts { head: HEAD, idle: IDLE, unproven: None };

/// Returns the client's socket, the server's watched socket and its activity.
fn pair() -> (DuplexStream, Watched<DuplexStream>, Arc<Activity>) {
    let (client, socket) = duplex(1024);
    let activity = Activity::new(true);
    (client, Watched::new(socket, &activity), activity)
}

async fn pass(client: &mut DuplexStream, server: &mut Watched<DuplexStream>, bytes: &[u8]) {
    client.write_all(bytes).await.unwrap();
    let mut read = vec![0; bytes.len()];
    server.read_exact(&mut read).await.unwrap();
    assert_eq!(read, bytes);
}

/// Returns which timeout expired, and after how long.
async fn timed_out(activity: &Activity) -> (&'static str, Duration) {
    let began = Instant::now();
    let why = timeout(20 * IDLE, activity.timed_out(TIMEOUTS)).await.unwrap_or("never");
    (why, began.elapsed())
}

#[tokio::test]
async fn a_silent_connection_hits_the_idle_timeout() {
    let (_client, _server, activity) = pair();
    let (why, after) = timed_out(&activity).await;
    assert!(why == "idle_timeout" && after >= IDLE, "{why} {after:?}");
}

#[tokio::test]
async fn the_head_timeout_runs_from_the_first_byte_despite_later_bytes() {
    let (mut client, mut server, activity) = pair();
    let watched = Arc::clone(&activity);
    let watching = tokio::spawn(async move { timed_out(&watched).await });
    sleep(2 * HEAD).await;
    pass(&mut client, &mut server, b"POST /v1").await;
    sleep(HEAD / 2).await;
    pass(&mut client, &mut server, b"/claim HT").await;
    let (why, after) = watching.await.unwrap();
    assert!(why == "head_timeout" && after >= 3 * HEAD, "{why} {after:?}");
}

#[tokio::test]
async fn the_idle_timeout_runs_from_the_last_response() {
    let (mut client, mut server, activity) = pair();
    pass(&mut client, &mut server, b"POST /v1/claim HTTP/1.1\r\n\r\n").await;
    let answering = activity.answering();
    // These bytes are the request's body. No timeout expires while the request is in flight.
    pass(&mut client, &mut server, b"{}").await;
    assert!(timeout(2 * IDLE, activity.timed_out(TIMEOUTS)).await.is_err());
    server.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
    drop(answering);
    // An extra line break, which some clients send, doesn't start a request head.
    pass(&mut client, &mut server, b"\r\n").await;
    let (why, after) = timed_out(&activity).await;
    assert!(why == "idle_timeout" && after >= IDLE - HEAD, "{why} {after:?}");
}

#[tokio::test]
async fn a_partial_http2_preface_hits_the_head_timeout() {
    let (mut client, mut server, activity) = pair();
    pass(&mut client, &mut server, b"PRI * HT").await;
    assert_eq!(timed_out(&activity).await.0, "head_timeout");
}

#[tokio::test]
async fn http2_frames_do_not_start_the_head_timeout() {
    let (mut client, mut server, activity) = pair();
    pass(&mut client, &mut server, b"PR").await;
    pass(&mut client, &mut server, b"I * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    pass(&mut client, &mut server, b"a ping").await;
    let (why, _) = timed_out(&activity).await;
    assert_eq!(why, "idle_timeout");
}

#[tokio::test]
async fn an_unauthenticated_connection_times_out_despite_traffic() {
    let timeouts = Timeouts { unproven: Some(2 * HEAD), ..TIMEOUTS };
    let (mut client, mut server, activity) = pair();
    let began = Instant::now();
    let moving = async {
        loop {
            pass(&mut client, &mut server, b"\r\n").await;
            sleep(HEAD / 4).await;
        }
    };
    let why = tokio::select! {
        why = activity.timed_out(timeouts) => why,
        () = moving => "",
        () = sleep(20 * IDLE) => "never",
    };
    assert!(why == "unauthenticated_timeout" && began.elapsed() >= 2 * HEAD, "{why}");
    // The timeout also applies while a request is in flight, because a client can drag out its rejection.
    let (_client, _server, activity) = pair();
    let _answering = activity.answering();
    assert_eq!(activity.timed_out(timeouts).await, "unauthenticated_timeout");
    // One valid credential lifts the timeout.
    let (_client, _server, activity) = pair();
    activity.proven.prove();
    assert_eq!(activity.timed_out(timeouts).await, "idle_timeout");
}

#[tokio::test]
async fn an_unauthenticated_reset_flood_is_closed_with_goaway() {
    let reset = [0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, 8];
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    for is_proven in [false, true] {
        let (mut client, mut server, activity) = pair();
        pass(&mut client, &mut server, preface).await;
        // The server sends a complete SETTINGS frame.
        server.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.unwrap();
        if is_proven {
            activity.proven.prove();
        }
        for _ in 0..semel_core::limits::RESETS_MAX {
            pass(&mut client, &mut server, &reset).await;
        }
        client.write_all(&reset).await.unwrap();
        let read = server.read_exact(&mut [0; 13]).await;
        assert_eq!((read.is_ok(), activity.too_much()), (is_proven, (!is_proven).then_some("resets_max")));
        drop(server);
        let mut sent = Vec::new();
        client.read_to_end(&mut sent).await.unwrap();
        assert_eq!(sent.ends_with(&CALM), !is_proven, "{sent:?}");
    }
}

#[tokio::test]
async fn only_a_busy_connection_yields_before_writing() {
    let (_client, mut server, activity) = pair();
    let mut answering = Vec::new();
    for requests in 1..=limits::ANSWERS_GATHERED_FROM + 1 {
        answering.push(activity.answering());
        let is_written = server.write(b"x").now_or_never().is_some();
        assert_eq!(is_written, requests < limits::ANSWERS_GATHERED_FROM);
        assert!(is_written || server.write(b"x").now_or_never().is_some(), "it yields only once");
    }
}
