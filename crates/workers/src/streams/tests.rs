//! Tests of the text that a leader keeps.

use futures_util::FutureExt as _;
use ids::ScopeId;
use proto::peer::StreamPiece;

use super::{segment::TRACK_BYTES_MAX, *};

fn writer(streams: &Arc<Streams>, node: u16) -> StreamWriter {
    let id =
        TaskId { session: SessionId::default(), step: StepId::new(ScopeId(0), node), dispatch: Dispatch(1) };
    streams.writer(id, Seq(3))
}

fn request(positions: Vec<StreamPosition>, is_final: bool) -> StreamPoll {
    StreamPoll { session: SessionId::default().to_string(), next_seq: 3, positions, is_final }
}

fn position(run: u32, text: u64) -> Vec<StreamPosition> {
    vec![StreamPosition { step: StepId::default().to_string(), dispatch: 1, run, text, side: 0, call: 0 }]
}

/// The pieces that a poll gets without waiting.
fn pieces(streams: &Streams, poll: &StreamPoll) -> Vec<StreamPiece> {
    streams.poll(poll).now_or_never().unwrap_or_default().pieces
}

#[tokio::test]
async fn a_poll_waits_for_what_its_reader_lacks() {
    let streams = Arc::new(Streams::default());
    let writer = writer(&streams, 0);
    writer.restart();
    assert_eq!(streams.counts().bytes, 0);
    writer.write(TextKind::Answer, "one");
    assert_eq!(pieces(&streams, &StreamPoll { next_seq: 2, ..request(vec![], false) }), []);
    let run = pieces(&streams, &request(vec![], false))[0].run;

    let poll = request(position(run, 3), false);
    let mut waiting = Box::pin(streams.poll(&poll));
    assert_eq!(waiting.as_mut().now_or_never(), None);
    writer.write(TextKind::Answer, " two");
    assert_eq!(waiting.await.pieces[0].text, " two");

    writer.restart();
    writer.write(TextKind::Answer, "another");
    let piece = pieces(&streams, &poll).remove(0);
    assert_eq!((piece.text.as_str(), piece.run == run), ("another", false));
}

#[tokio::test]
async fn the_answers_of_a_task_are_kept_apart_until_they_end() {
    let streams = Arc::new(Streams::default());
    let writer = writer(&streams, 0);
    let piece =
        |call, offset, text: &str| AnswerPiece { call, offset, text: text.into(), ..AnswerPiece::default() };
    let read = |positions| -> Vec<(u64, String)> {
        pieces(&streams, &request(positions, false))
            .into_iter()
            .map(|piece| (piece.call, piece.text))
            .collect()
    };
    // The third call lacks its beginning, and the first one has a gap.
    for (call, offset, text) in [(1, 0, "a"), (2, 0, "x"), (1, 1, "b"), (3, 1, "?"), (1, 3, "d"), (2, 1, "y")]
    {
        writer.write_answer(&piece(call, offset, text), Seq(3));
    }
    assert_eq!(read(vec![]), [(1, "ab".to_owned()), (2, "xy".to_owned())]);
    let at = |call| vec![StreamPosition { call, ..position(1, 1).remove(0) }];
    assert_eq!(read(at(2)), [(2, "y".to_owned()), (1, "ab".to_owned())]);

    writer.end_answer(1);
    writer.end_answer(4);
    writer.write_answer(&piece(4, 0, "late"), Seq(3));
    writer.write_answer(&AnswerPiece { discarded: true, ..piece(2, 0, "") }, Seq(3));
    assert!(read(vec![]).is_empty() && read(at(1)).is_empty());
    assert!(pieces(&streams, &request(at(2), false))[0].is_discarded);
    drop(writer);
    assert_eq!(streams.counts().bytes, 0);
}

#[tokio::test]
async fn only_what_the_log_lacks_outlives_its_work() {
    let streams = Arc::new(Streams::default());
    streams.redact_with(|text| text.drain(..text.trim_end_matches('s').len()).collect());
    writer(&streams, 1).write(TextKind::Answer, "in the log");
    assert_eq!(streams.counts().bytes, 0);

    let writer = writer(&streams, 0);
    writer.write(TextKind::Output, "3 files");
    assert_eq!(pieces(&streams, &request(vec![], false))[0].side, "3 file");
    drop(writer);
    assert_eq!(pieces(&streams, &request(vec![], false)), []);
    assert_eq!(pieces(&streams, &request(position(0, 0), true))[0].side, "3 files");
    assert!(streams.state.lock().evict());
    assert_eq!(streams.counts().bytes, 0);
}

#[tokio::test]
async fn a_full_step_keeps_the_beginning_of_its_answer_and_the_end_of_its_reasoning() {
    let streams = Arc::new(Streams::default());
    let (writer, long) = (writer(&streams, 0), "é".repeat(TRACK_BYTES_MAX / 2));
    for text in ["first", long.as_str(), "x"] {
        writer.write(TextKind::Answer, text);
        writer.write(TextKind::Reasoning, text);
    }
    assert_eq!(pieces(&streams, &request(vec![], false))[0].text, "first");
    let rest = pieces(&streams, &request(position(0, 0), true)).remove(0);
    assert!(rest.side_offset > 0 && rest.side.ends_with("éx"));
    assert_eq!(rest.side_offset + rest.side.len() as u64, TRACK_BYTES_MAX as u64 + 6);
}

#[tokio::test]
async fn the_text_of_a_node_and_its_streams_are_limited() {
    let (streams, long) = (Arc::new(Streams::default()), "x".repeat(TRACK_BYTES_MAX));
    let writers: Vec<_> = (0..100).map(|node| writer(&streams, node)).collect();
    for writer in &writers {
        writer.write(TextKind::Output, &long);
    }
    let counts = streams.counts();
    assert!(counts.bytes < NODE_BYTES_MAX + TRACK_BYTES_MAX && counts.dropped > 0, "{counts:?}");

    let session = SessionId::default();
    let permits: Vec<_> = (0..SESSION_READERS_MAX).map(|_| streams.admit(session).unwrap()).collect();
    assert!(streams.admit(session).unwrap_err().contains("100 streams of session"));
    assert!(streams.admit(session.successor()).is_ok());
    drop(permits);
    assert_eq!((streams.counts().readers, streams.counts().refused), (0, 1));
}
