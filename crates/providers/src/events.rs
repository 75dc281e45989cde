//! Parses server-sent events as the WHATWG specifies them
//! (<https://html.spec.whatwg.org/multipage/server-sent-events.html#parsing-an-event-stream>).
//!
//! Lines end with CR, LF or both, wherever the network splits them. A byte order mark may come first. Comments and
//! unused fields are skipped, and several `data` lines form one text.
//!
//! There are two differences. Invalid UTF-8 is an error, because replacing it would silently change an
//! answer. And the last event of a stream does not need an empty line after it, which some vendors omit.

/// Maximum size of an event by default, in bytes. Larger ones are rejected before they are buffered.
const EVENT_BYTES_MAX: usize = 8 << 20;
/// How much of the memory of an event is kept for the next one, in bytes.
const REUSED_BYTES_MAX: usize = 4 << 10;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// An event.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Event {
    /// Its `event` field; empty for none.
    pub name: String,
    /// Its `data` lines.
    pub data: String,
}

/// Why a stream cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// It has invalid bytes.
    #[error("the stream is not UTF-8")]
    NotUtf8,
    /// An event exceeds this size.
    #[error("a stream event exceeds {0} bytes")]
    TooLong(usize),
}

/// Parses events from the chunks of a stream.
#[derive(Debug, Default)]
pub struct EventParser {
    /// Replaces [`EVENT_BYTES_MAX`].
    bytes_max: Option<usize>,
    /// A line that has not ended yet.
    line: Vec<u8>,
    is_after_cr: bool,
    has_started: bool,
    event: Event,
    has_data: bool,
    /// The `id` of the event that has not ended yet.
    id: Option<String>,
    /// The last `id` of an event that has ended.
    last_id: Option<String>,
    retry_ms: Option<u64>,
}

impl EventParser {
    /// One with another maximum size of an event.
    #[must_use]
    pub fn with_limit(bytes_max: usize) -> Self {
        Self { bytes_max: Some(bytes_max), ..Self::default() }
    }

    /// The size of the event that has not ended yet.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.line.len() + self.event.data.len()
    }

    /// The latest `id` and `retry` since this was last asked.
    pub fn take_resumption(&mut self) -> (Option<String>, Option<u64>) {
        (self.last_id.take(), self.retry_ms.take())
    }

    /// Parses the next chunk. Returns the events that it completes.
    ///
    /// # Errors
    ///
    /// The stream cannot be read any further.
    pub fn push(&mut self, piece: &[u8]) -> Result<Vec<Event>, StreamError> {
        let mut completed = Vec::new();
        self.read(piece, |event| {
            completed.push(std::mem::take(event));
            Ok::<_, StreamError>(())
        })?;
        Ok(completed)
    }

    /// Like [`Self::push`], but lends each event, so that the next one can have its memory.
    pub(crate) fn read<E: From<StreamError>>(
        &mut self,
        mut piece: &[u8],
        mut on_event: impl FnMut(&mut Event) -> Result<(), E>,
    ) -> Result<(), E> {
        if !piece.is_empty() && std::mem::take(&mut self.is_after_cr) {
            piece = piece.strip_prefix(b"\n").unwrap_or(piece);
        }
        while let Some(at) = memchr::memchr2(b'\r', b'\n', piece) {
            let (line, is_cr) = (&piece[..at], piece[at] == b'\r');
            piece = &piece[at + 1..];
            if is_cr {
                match piece.first() {
                    Some(b'\n') => piece = &piece[1..],
                    Some(_) => {}
                    None => self.is_after_cr = true,
                }
            }
            if self.end_line(line)? {
                self.end_event(&mut on_event)?;
            }
        }
        Ok(self.buffer(piece)?)
    }

    /// Ends the stream. Returns the event that was still open.
    pub(crate) fn end(mut self) -> Result<Option<Event>, StreamError> {
        self.end_line(&[])?;
        Ok(self.has_data.then_some(self.event))
    }

    fn check_room(&self, bytes: &[u8]) -> Result<(), StreamError> {
        let bytes_max = self.bytes_max.unwrap_or(EVENT_BYTES_MAX);
        if self.buffered() + bytes.len() > bytes_max { Err(StreamError::TooLong(bytes_max)) } else { Ok(()) }
    }

    fn buffer(&mut self, bytes: &[u8]) -> Result<(), StreamError> {
        self.check_room(bytes)?;
        self.line.extend_from_slice(bytes);
        Ok(())
    }

    /// Reads a line, of which `rest` is not buffered yet. Returns whether it is empty.
    fn end_line(&mut self, rest: &[u8]) -> Result<bool, StreamError> {
        if self.line.is_empty() {
            self.check_room(rest)?;
            return self.read_line(rest);
        }
        self.buffer(rest)?;
        let line = std::mem::take(&mut self.line);
        self.read_line(&line)
    }

    fn read_line(&mut self, mut bytes: &[u8]) -> Result<bool, StreamError> {
        if !std::mem::replace(&mut self.has_started, true) {
            bytes = bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes);
        }
        let text = std::str::from_utf8(bytes).map_err(|_| StreamError::NotUtf8)?;
        if text.is_empty() {
            return Ok(true);
        }
        let (field, value) = text.split_once(':').unwrap_or((text, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "event" => value.clone_into(&mut self.event.name),
            "data" => {
                if std::mem::replace(&mut self.has_data, true) {
                    self.event.data.push('\n');
                }
                self.event.data.push_str(value);
            }
            "id" if !value.contains('\0') => self.id = Some(value.to_owned()),
            "retry" => self.retry_ms = value.parse().ok().or(self.retry_ms),
            // Comments and unknown fields.
            _ => {}
        }
        Ok(false)
    }

    /// Hands on the current event, unless it has no data.
    fn end_event<E>(&mut self, on_event: impl FnOnce(&mut Event) -> Result<(), E>) -> Result<(), E> {
        self.last_id = self.id.take().or_else(|| self.last_id.take());
        if std::mem::take(&mut self.has_data) {
            on_event(&mut self.event)?;
        }
        for text in [&mut self.event.name, &mut self.event.data] {
            text.clear();
            text.shrink_to(REUSED_BYTES_MAX);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pieces: &[&[u8]]) -> Vec<Event> {
        let mut events = EventParser::default();
        let mut read = Vec::new();
        for piece in pieces {
            read.extend(events.push(piece).unwrap());
        }
        read.extend(events.end().unwrap());
        read
    }

    fn event(name: &str, data: &str) -> Event {
        Event { name: name.into(), data: data.into() }
    }

    #[test]
    fn events_do_not_depend_on_line_endings_or_chunk_boundaries() {
        let text = "\u{feff}: hello\nevent: a\ndata: {\"n\":\ndata: 1}\n\nid: 7\ndata:é\u{1f600}\n\ndata\n\nevent: none\n\ndata: last";
        let expected = [event("a", "{\"n\":\n1}"), event("", "é\u{1f600}"), event("", ""), event("", "last")];
        for end in ["\n", "\r", "\r\n"] {
            let text = text.replace('\n', end);
            let bytes = text.as_bytes();
            assert_eq!(read(&[bytes]), expected, "{end:?}");
            for cut in 0..=bytes.len() {
                assert_eq!(read(&[&bytes[..cut], &bytes[cut..]]), expected, "{end:?} cut at {cut}");
            }
            let single: Vec<&[u8]> = bytes.chunks(1).collect();
            assert_eq!(read(&single), expected, "{end:?} byte by byte");
        }
    }

    /// Parts of which lines and their ends consist. The last one is half a character.
    const PIECES: [&[u8]; 12] = [
        b"data",
        b"event",
        b"id",
        b":",
        b" ",
        b"\r",
        b"\n",
        b"\r\n",
        b"x",
        "\u{e9}".as_bytes(),
        BYTE_ORDER_MARK,
        b"\xc3",
    ];

    #[test]
    fn fuzz_a_stream_reads_the_same_however_it_is_cut() {
        let parse = |chunks: &mut dyn Iterator<Item = &[u8]>| {
            let mut events = EventParser::default();
            let mut read = Vec::new();
            for chunk in chunks {
                read.extend(events.push(chunk)?);
            }
            read.extend(events.end()?);
            Ok::<_, StreamError>(read)
        };
        bolero::check!().with_type::<(Vec<u8>, u8)>().for_each(|(pieces, size)| {
            let pieces = pieces.iter().map(|piece| PIECES[usize::from(*piece) % PIECES.len()]);
            let stream: Vec<u8> = pieces.flatten().copied().collect();
            let whole = parse(&mut [&stream[..]].into_iter());
            assert_eq!(parse(&mut stream.chunks(usize::from(size % 8) + 1)), whole, "{stream:?}");
        });
    }

    #[test]
    fn invalid_utf8_and_oversized_events_are_rejected() {
        assert_eq!(EventParser::default().push(b"data: \xff\n"), Err(StreamError::NotUtf8));
        let mut events = EventParser::default();
        let piece = vec![b'x'; 1 << 20];
        let refused = (0..=8).find_map(|_| events.push(&piece).err());
        assert_eq!(refused, Some(StreamError::TooLong(EVENT_BYTES_MAX)));
        let mut events = EventParser::default();
        let line = [b"data: ".as_slice(), &piece, b"\n"].concat();
        let refused = (0..=8).find_map(|_| events.push(&line).err());
        assert_eq!(refused, Some(StreamError::TooLong(EVENT_BYTES_MAX)), "in many lines");
    }

    #[test]
    fn a_stream_is_resumed_after_the_last_event_that_has_ended() {
        let mut events = EventParser::default();
        events.push(b"id: 1\nretry: 50\ndata:\n\nid: 2\ndata: half").unwrap();
        assert_eq!(events.take_resumption(), (Some("1".to_owned()), Some(50)));
    }
}
