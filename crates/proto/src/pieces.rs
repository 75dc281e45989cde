//! Long messages of workers, in pieces. One message of many megabytes would look like silence while it travels, exceed
//! the limits of libraries and proxies, and leave its buffer behind for as long as the stream lasts.

use bytes::Bytes;
use prost::Message;
use tonic::Status;

use crate::{
    api::{FromWorker, Piece, ToWorker, from_worker, to_worker},
    footprint,
};

/// Maximum size of a piece.
pub const PIECE_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a message that nodes and workers of every release accept whole.
pub const WHOLE_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a value in a message.
pub const VALUE_BYTES_MAX: usize = 64 << 20;
/// Maximum size of a message in pieces: a value at its limit, and the smaller ones that are saved with it.
const JOINED_BYTES_MAX: usize = VALUE_BYTES_MAX + (2 << 20);

/// A message that can stand for a piece of a longer one.
pub trait Divisible: Message + Default {
    /// The message that carries a piece.
    fn from_piece(piece: Piece) -> Self;
    /// The piece that it carries, if it does.
    fn piece(&self) -> Option<&Piece>;
}

impl Divisible for FromWorker {
    fn from_piece(piece: Piece) -> Self {
        Self { message: Some(from_worker::Message::Piece(piece)) }
    }

    fn piece(&self) -> Option<&Piece> {
        if let Some(from_worker::Message::Piece(piece)) = &self.message { Some(piece) } else { None }
    }
}

impl Divisible for ToWorker {
    fn from_piece(piece: Piece) -> Self {
        Self { message: Some(to_worker::Message::Piece(piece)) }
    }

    fn piece(&self) -> Option<&Piece> {
        if let Some(to_worker::Message::Piece(piece)) = &self.message { Some(piece) } else { None }
    }
}

/// Cuts bytes into slices of at most [`PIECE_BYTES_MAX`].
pub fn cut(mut bytes: Bytes) -> impl Iterator<Item = Bytes> + Send {
    std::iter::from_fn(move || (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(PIECE_BYTES_MAX))))
}

/// The pieces of an encoded message.
pub fn divide(encoded: Bytes) -> impl Iterator<Item = Piece> + Send {
    let total = u32::try_from(encoded.len()).unwrap_or(u32::MAX);
    cut(encoded).map(move |data| Piece { data, total })
}

/// What to send for a message: itself, or its pieces if it has more than `whole_max` bytes.
pub fn split<M: Divisible>(message: M, whole_max: usize) -> impl Iterator<Item = M> + Send {
    let (whole, encoded) = match message.encoded_len() > whole_max {
        true => (None, message.encode_to_vec().into()),
        false => (Some(message), Bytes::new()),
    };
    whole.into_iter().chain(divide(encoded).map(M::from_piece))
}

/// Joins the pieces that arrive on one connection.
#[derive(Debug, Default)]
pub struct Joiner {
    received: Vec<u8>,
}

impl Joiner {
    /// How many bytes of the current message have arrived.
    #[must_use]
    pub fn received(&self) -> usize {
        self.received.len()
    }

    /// Adds a piece. Returns the encoded message if it was the last one.
    ///
    /// # Errors
    ///
    /// The message exceeds its limit, or its own `total`.
    pub fn push(&mut self, piece: &Piece) -> Result<Option<Bytes>, Status> {
        let (total, len) = (piece.total as usize, self.received.len() + piece.data.len());
        if total > JOINED_BYTES_MAX || len > total {
            let message =
                format!("piece: {len} of {total} bytes; a message may have at most {JOINED_BYTES_MAX}");
            return Err(Status::invalid_argument(message));
        }
        self.received.reserve_exact(total - self.received.len());
        self.received.extend_from_slice(&piece.data);
        Ok((len == total).then(|| std::mem::take(&mut self.received).into()))
    }

    /// Returns the message to handle for one that has arrived. It is empty while pieces are missing.
    ///
    /// # Errors
    ///
    /// The pieces do not make a message within the limits.
    pub fn join<M: Divisible>(&mut self, message: M) -> Result<M, Status> {
        let Some(piece) = message.piece() else { return Ok(message) };
        let Some(encoded) = self.push(piece)? else { return Ok(M::default()) };
        let invalid =
            |error: &dyn std::fmt::Display| Status::invalid_argument(format!("joined message: {error}"));
        footprint::check_api::<M>(&encoded).map_err(|large| invalid(&large))?;
        M::decode(encoded).map_err(|error| invalid(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_arrives_with_its_last_piece() {
        let mut joiner = Joiner::default();
        for (len, count) in [(10, 1), (PIECE_BYTES_MAX, 2), (5 * PIECE_BYTES_MAX / 2, 3)] {
            let message = ToWorker { message: Some(to_worker::Message::Recorded("x".repeat(len))) };
            let sent = split(message.clone(), PIECE_BYTES_MAX);
            let mut joined: Vec<_> = sent.map(|sent| joiner.join(sent).unwrap()).collect();
            assert!(joined.len() == count && joined.pop() == Some(message));
            assert!(joined.iter().all(|earlier| earlier.message.is_none()));
        }
        assert!(joiner.push(&Piece { data: Bytes::new(), total: u32::MAX }).is_err());
        assert!(joiner.push(&Piece { data: "ab".into(), total: 1 }).is_err());
    }
}
