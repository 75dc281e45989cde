//! Records whose bodies are damaged while their checksums hold, as another release might write them, are decoded or
//! refused.

use bolero::check;
use bytes::{Buf, BufMut};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType},
};
use proto::envelope::{HEADER_LEN, Kind, open, seal};

use crate::values;

/// The body of a record, as it is.
#[derive(Debug)]
struct Raw(Vec<u8>);

impl Message for Raw {
    fn encode_raw(&self, to: &mut impl BufMut) {
        to.put_slice(&self.0);
    }

    fn merge_field(
        &mut self,
        _: u32,
        _: WireType,
        _: &mut impl Buf,
        _: DecodeContext,
    ) -> Result<(), DecodeError> {
        unreachable!("it is only encoded")
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

/// Replaces bytes of the body of a record, by position, and seals it again.
fn damage(kind: Kind, record: &[u8], edits: &[(u16, u8)]) -> bytes::Bytes {
    let mut body = record[HEADER_LEN..].to_vec();
    for (at, byte) in edits {
        let at = usize::from(*at) % (body.len() + 1);
        match body.get_mut(at) {
            Some(old) => *old = *byte,
            None => body.push(*byte),
        }
    }
    seal(kind, &Raw(body))
}

/// What a damaged record decodes to is encoded and decoded again without a change.
#[test]
fn damaged_records_are_decoded_or_refused() {
    let (commands, rows, outcomes) = (values::commands(), crate::rows::rows(), values::outcomes());
    let history = record::encode_history(&values::history());
    check!().with_type::<(u16, Vec<(u16, u8)>)>().for_each(|(which, edits)| {
        let which = usize::from(*which);
        let sealed =
            damage(Kind::Command, &record::encode_command(&commands[which % commands.len()].1), edits);
        if let Ok(command) = record::decode_command(&sealed) {
            assert_eq!(record::decode_command(&record::encode_command(&command)), Ok(command));
        }
        let (_, key, row) = &rows[which % rows.len()];
        let sealed = damage(Kind::Row, &record::encode_row(row), edits);
        if let Ok(row) = record::decode_row(key, &sealed) {
            assert_eq!(record::decode_row(key, &record::encode_row(&row)), Ok(row));
        }
        let sealed =
            damage(Kind::Outcome, &record::encode_outcome(&outcomes[which % outcomes.len()].1), edits);
        if let Ok(outcome) = record::decode_outcome(&sealed) {
            assert_eq!(record::decode_outcome(&record::encode_outcome(&outcome)), Ok(outcome));
        }
        let sealed = damage(Kind::History, &history, edits);
        if let Ok(history) = record::decode_history(&sealed) {
            assert_eq!(record::decode_history(&record::encode_history(&history)), Ok(history));
        }
    });
}

#[test]
fn any_change_of_a_sealed_record_is_noticed() {
    check!().with_type::<(Vec<u8>, u16, u8)>().for_each(|(body, at, change)| {
        let sealed = seal(Kind::Command, &Raw(body.clone()));
        assert_eq!(open(Kind::Command, &sealed), Ok(&body[..]));
        let mut changed = sealed.to_vec();
        let at = usize::from(*at) % changed.len();
        changed[at] ^= (*change).max(1);
        assert!(open(Kind::Command, &changed).is_err(), "byte {at} of {sealed:?} changed by {change}");
        assert!(open(Kind::Command, &sealed[..at]).is_err(), "cut at {at}");
    });
}
