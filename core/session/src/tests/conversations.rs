//! Scripted and property-based tests of whole sessions.

use basalt_pgwire::client::{self, BindRequest, Client, ClientEvent, Login};
use basalt_pgwire::transcript::transcript;
use basalt_runtime::ConnKind;
use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::script::{World, check};
use crate::SessionLimits;

const SCRIPT: &str = include_str!("conversations.txt");

#[test]
fn script_output_matches() {
    check("conversations.txt", SCRIPT, usize::MAX);
}

/// Checks that replies do not depend on how TCP segments the requests.
#[test]
fn script_output_does_not_depend_on_chunking() {
    for chunk in [1, 2, 7, 30] {
        check("conversations.txt", SCRIPT, chunk);
    }
}

/// Logs in as `user` with `password`, and returns the test world, the client and the login's
/// result.
fn log_in(user: &str, password: &str) -> (World, Client, ClientEvent) {
    let mut world = World::new(ConnKind::Postgres, SessionLimits::default());
    let login = Login { user, database: "x", password: Some(password), nonce: "abc" };
    let mut client = Client::new(login);
    let mut out = BytesMut::new();
    client.startup(&mut out);
    loop {
        let replies = world.exchange(&out.split());
        client.receive(replies.into(), &mut out).expect("valid server output");
        if let Some(event) = client.event() {
            return (world, client, event);
        }
    }
}

#[test]
fn correct_password_logs_in() {
    let (mut world, mut client, event) = log_in("bob", "secret");
    assert_eq!(event, ClientEvent::Ready);
    assert_eq!(client.parameters()["session_authorization"], "bob");
    assert_eq!(world.sessions.count(), 1);
    let mut out = BytesMut::new();
    client::query(&mut out, "SHOW is_superuser");
    let replies = world.exchange(&out);
    client.receive(replies.into(), &mut BytesMut::new()).unwrap();
    let Some(ClientEvent::Reply(reply)) = client.event() else { panic!() };
    assert_eq!(reply.single_value(), Some("off"));
    world.handle.closed();
    world.executor.run_until_stalled();
    assert!(world.handle.is_finished());
    assert_eq!(world.sessions.count(), 0);
}

#[test]
fn wrong_users_and_passwords_look_alike() {
    for (user, password) in [("bob", "wrong"), ("nobody", "x"), ("admin", "x")] {
        let (world, _, event) = log_in(user, password);
        let ClientEvent::Closed(error) = event else { panic!("{event:?}") };
        let expected = format!("FATAL 28P01: password authentication failed for user \"{user}\"");
        assert_eq!(error.to_string(), expected);
        assert!(world.closed);
    }
}

#[test]
fn a_cancel_request_on_another_connection_reaches_the_statement() {
    let (mut world, client, _) = log_in("bob", "secret");
    let mut out = BytesMut::new();
    client::query(&mut out, "SELECT * FROM slow");
    world.exchange(&out.split());
    let other =
        world.sessions.open(&world.engine, basalt_base::ConnId(2), ConnKind::Postgres, "unix", 0);
    client::cancel_request(&mut out, client.cancel_key().unwrap());
    other.receive(out.split().freeze());
    let replies = transcript(&world.collect());
    assert!(replies.contains("57014 canceling statement due to user request"), "{replies}");
    assert!(other.drain().close);
}

/// Checks that a client that does not read its replies applies backpressure to its own session, not
/// to the server.
#[test]
fn a_full_output_stops_reading() {
    let limits = SessionLimits { output_bytes: 2000, input_bytes: 1000, ..Default::default() };
    let mut world = World::new(ConnKind::Admin, limits);
    world.connect();
    let mut out = BytesMut::new();
    for _ in 0..400 {
        client::query(&mut out, "SHOW work_mem");
    }
    let mut throttled = None;
    for chunk in out.chunks(100) {
        world.handle.receive(Bytes::copy_from_slice(chunk));
        world.run();
        // Nothing is reported as flushed.
        throttled = world.handle.drain().throttle.or(throttled);
    }
    assert_eq!(throttled, Some(true));
    let mut answers = 0;
    for _ in 0..1000 {
        world.handle.flushed(1000);
        world.run();
        let flush = world.handle.drain();
        throttled = flush.throttle.or(throttled);
        answers += transcript(&flush.bytes).matches("ReadyForQuery").count();
    }
    assert_eq!(throttled, Some(false));
    assert!(answers > 300, "{answers}");
}

#[test]
fn flush_wakes_a_session_only_if_it_waits_for_capacity() {
    let limits = SessionLimits { output_bytes: 2000, ..Default::default() };
    let mut world = World::new(ConnKind::Admin, limits);
    world.connect();
    let mut wakes_on_flush = |queries: usize| {
        let mut out = BytesMut::new();
        (0..queries).for_each(|_| client::query(&mut out, "SHOW work_mem"));
        world.handle.receive(out.freeze());
        world.run();
        let left = world.handle.drain().bytes.len();
        world.handle.flushed(left);
        world.executor.has_ready()
    };
    assert!(!wakes_on_flush(1), "the session waits for the next query");
    assert!(wakes_on_flush(400), "the session has more output");
}

/// Returns limits under which no reply is held back for a replay, so that the replies of a turn show
/// its work.
fn with_prompt_replies() -> SessionLimits {
    SessionLimits { replay_bytes: 0, ..SessionLimits::default() }
}

/// Runs one turn and returns the number of completed inserts and the transcript of the replies.
fn one_turn(world: &mut World) -> (usize, String) {
    world.turn();
    let flush = world.handle.drain();
    world.handle.flushed(flush.bytes.len());
    let replies = transcript(&flush.bytes);
    let done = replies.matches("CommandComplete INSERT 0 1").count();
    (done, replies)
}

/// Checks that a query string with many statements runs over many turns, with results sent along
/// the way, and that a cancel request rolls all of it back.
#[test]
fn a_query_of_many_statements_takes_many_turns() {
    let mut world = World::new(ConnKind::Admin, with_prompt_replies());
    world.connect();
    let inserts = (0..5_000).map(|k| format!("INSERT INTO kv VALUES ({k}, 'x');"));
    let mut out = BytesMut::new();
    client::query(&mut out, &inserts.collect::<String>());
    world.handle.receive(out.split().freeze());
    world.executor.run_until_stalled();
    let (mut done, mut turns) = (0, 0);
    while done < 2_000 {
        assert!(world.sessions.turns().has_waiters(), "the session only waits for the next turn");
        let (more, _) = one_turn(&mut world);
        assert!(more <= 300, "{more} statements in one turn");
        done += more;
        turns += 1;
    }
    // The whole string is parsed before the first statement runs.
    assert!(turns > 5_000 / 256 + 2_000 / 300, "{turns}");
    world.handle.cancel();
    let (more, replies) = one_turn(&mut world);
    let canceled = "ErrorResponse ERROR 57014 canceling statement due to user request\n\
        ReadyForQuery I\n";
    assert!(more == 0 && replies.ends_with(canceled), "{replies}");
    assert!(!world.sessions.turns().has_waiters());
    client::query(&mut out, "SELECT count(*) FROM kv");
    let counted = transcript(&world.exchange(&out));
    assert!(counted.contains("DataRow 0\n"), "they are one transaction: {counted}");
}

/// Checks that a long pipeline runs over many turns and stops when the client disconnects.
#[test]
fn a_long_pipeline_takes_many_turns() {
    let mut world = World::new(ConnKind::Admin, with_prompt_replies());
    world.connect();
    let mut out = BytesMut::new();
    client::parse(&mut out, "put", "INSERT INTO kv VALUES ($1, 'x')", &[20]);
    for k in 0..1_000 {
        let parameters = vec![Some(Bytes::from(k.to_string()))];
        client::bind(&mut out, BindRequest { statement: "put", parameters, ..Default::default() });
        client::execute(&mut out, "", 0);
    }
    client::sync(&mut out);
    world.handle.receive(out.freeze());
    world.executor.run_until_stalled();
    let mut done = transcript(&world.handle.drain().bytes).matches("INSERT 0 1").count();
    assert!((200..300).contains(&done), "{done}");
    done += one_turn(&mut world).0;
    assert!((500..600).contains(&done), "{done}");
    world.handle.closed();
    world.run();
    assert!(world.handle.is_finished());
}

/// Checks that `COPY TO` sends a table that exceeds the result size limit in pages, with no row
/// missing or duplicated.
#[test]
fn a_table_of_any_size_is_copied() {
    let limits = SessionLimits { result_bytes: 4_000, ..Default::default() };
    let mut world = World::new(ConnKind::Admin, limits);
    world.connect();
    let rows: Vec<String> = (0..1_000).map(|k| format!("({k}, 'row {k}')")).collect();
    let mut out = BytesMut::new();
    client::query(&mut out, &format!("INSERT INTO kv VALUES {}", rows.join(", ")));
    client::query(&mut out, "SELECT * FROM kv");
    client::query(&mut out, "COPY kv TO STDOUT (DELIMITER '-')");
    let replies = transcript(&world.exchange(&out));
    assert!(replies.contains("54000 the result of the statement is too large"), "{replies}");
    let mut expected: Vec<String> =
        (0..1_000).map(|k| format!("CopyData {k}-row {k}\\n")).collect();
    let mut copied: Vec<&str> =
        replies.lines().filter(|line| line.starts_with("CopyData")).collect();
    expected.sort_unstable();
    copied.sort_unstable();
    assert_eq!(copied, expected);
    assert!(replies.ends_with("CopyDone\nCommandComplete COPY 1000\nReadyForQuery I\n"));
}

#[test]
fn statement_and_portal_counts_are_bounded() {
    let limits = SessionLimits { statements: 2, portals: 1, ..Default::default() };
    let mut world = World::new(ConnKind::Admin, limits);
    world.connect();
    let mut out = BytesMut::new();
    for name in ["a", "b", "c"] {
        client::parse(&mut out, name, "SHOW work_mem", &[]);
    }
    client::sync(&mut out);
    for portal in ["p", "q"] {
        client::bind(&mut out, BindRequest { portal, statement: "a", ..Default::default() });
    }
    client::sync(&mut out);
    let replies = transcript(&world.exchange(&out));
    let expected = "ParseComplete\nParseComplete\n\
        ErrorResponse ERROR 53400 a session may have at most 2 prepared statements \
        | H: Close the ones that are no longer needed.\nReadyForQuery I\nBindComplete\n\
        ErrorResponse ERROR 53400 a session may have at most 1 portals \
        | H: Close the ones that are no longer needed.\nReadyForQuery I\n";
    assert_eq!(replies, expected);
}

proptest! {
    /// Checks that arbitrary bytes sent after login produce replies or end the connection without a
    /// panic, and that the replies do not depend on how the input is chunked.
    #[test]
    fn garbage_gets_the_same_replies_with_any_chunking(
        messages in prop::collection::vec(
            (prop::sample::select(&b"QPBDECHSFdcfXz"[..]), prop::collection::vec(any::<u8>(), 0..24)),
            0..20,
        ),
        chunk_size in 1usize..40,
    ) {
        let mut bytes = Vec::new();
        for (tag, body) in &messages {
            bytes.push(*tag);
            bytes.extend_from_slice(&(body.len() as i32 + 4).to_be_bytes());
            bytes.extend_from_slice(body);
        }
        let replies = |chunk: usize| {
            let mut world = World::new(ConnKind::Admin, SessionLimits::default());
            let mut replies = world.connect();
            world.chunk = chunk;
            replies.extend(world.exchange(&bytes));
            (replies, world.closed)
        };
        prop_assert_eq!(replies(usize::MAX), replies(chunk_size));
    }
}
