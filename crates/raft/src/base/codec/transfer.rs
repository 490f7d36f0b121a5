//! Wire format of a resumable snapshot transfer.

use bytes::{Buf, Bytes};
use semel_storage::{
    progress::{Progress, Step},
    store::inbox::FileId,
};

use super::message::SnapshotPart;
use crate::base::types::Vote;

/// The tag of [`Header`]. Tags 1 and 2 belong to [`SnapshotPart`].
const RESUMABLE: u8 = 3;
const OFFER_BYTES: usize = 20;

pub(crate) fn encode_offer(id: FileId) -> Bytes {
    [&id.index.to_le_bytes()[..], &id.bytes.to_le_bytes(), &id.crc.to_le_bytes()].concat().into()
}

pub(crate) fn decode_offer(mut body: &[u8]) -> Option<FileId> {
    let (index, bytes) = (body.try_get_u64_le().ok()?, body.try_get_u64_le().ok()?);
    Some(FileId { index, bytes, crc: body.try_get_u32_le().ok()? })
}

pub(crate) fn encode_offset(offset: u64) -> Bytes {
    Bytes::copy_from_slice(&offset.to_le_bytes())
}

pub(crate) fn decode_offset(mut body: &[u8]) -> Option<u64> {
    body.try_get_u64_le().ok()
}

pub(crate) fn encode_progress(Progress { step, done, total }: Progress) -> Bytes {
    [&[step as u8][..], &done.to_le_bytes(), &total.to_le_bytes()].concat().into()
}

pub(crate) fn decode_progress(mut body: &[u8]) -> Option<Progress> {
    let number = body.try_get_u8().ok()?;
    let step = Step::ALL.into_iter().find(|step| *step as u8 == number)?;
    Some(Progress { step, done: body.try_get_u64_le().ok()?, total: body.try_get_u64_le().ok()? })
}

/// The first message of a snapshot stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub vote: Vote,
    /// The file that was offered.
    pub id: FileId,
}

impl Header {
    pub(crate) fn encode(self) -> Bytes {
        let head = SnapshotPart::Head { vote: self.vote, bytes: self.id.bytes }.encode();
        [&[RESUMABLE][..], &encode_offer(self.id), &head].concat().into()
    }

    pub(crate) fn decode(body: &Bytes) -> Option<Self> {
        let id = decode_offer(body.strip_prefix(&[RESUMABLE])?)?;
        let head = SnapshotPart::decode(&body.slice(1 + OFFER_BYTES..));
        let Ok(SnapshotPart::Head { vote, bytes }) = head else { return None };
        (id.bytes == bytes).then_some(Self { vote, id })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::types::LeaderId;

    proptest! {
        #[test]
        fn transfer_messages_round_trip_and_truncated_ones_are_rejected(index: u64, bytes: u64, crc: u32) {
            let vote = Vote { leader_id: LeaderId { term: 3, node_id: 2 }, committed: true };
            let header = Header { vote, id: FileId { index, bytes, crc } };
            let body = header.encode();
            prop_assert_eq!(Header::decode(&body), Some(header));
            prop_assert!((0..body.len()).all(|end| Header::decode(&body.slice(..end)).is_none()));
            let progress = Progress { step: Step::ALL[crc as usize % Step::ALL.len()], done: index, total: bytes };
            let body = encode_progress(progress);
            prop_assert_eq!(decode_progress(&body), Some(progress));
            prop_assert!((0..body.len()).all(|end| decode_progress(&body[..end]).is_none()));
            prop_assert_eq!(decode_offset(&encode_offset(bytes)), Some(bytes));
        }
    }
}
