//! Between the questions and answers of [`seeding::delta`] and the messages of `holdfast.peer.v1`.

use bytes::Bytes;
use dag_api::peer::v1 as pb;
use seeding::delta::{DeltaContent, DeltaReply, DeltaRequest, Listed, ShortDigest, Sum};

/// A question, about the given checkpoint or about the view of the stream.
pub fn delta_ask(checkpoint: Bytes, ask: &DeltaRequest) -> pb::DeltaAsk {
    use pb::delta_ask::Ask;
    let range = |from: &Bytes, to: &Bytes| pb::DeltaRange { from: from.clone(), to: to.clone() };
    let ask = match ask {
        DeltaRequest::Sums { from } => Ask::SumsFrom(from.clone()),
        DeltaRequest::List { from, to } => Ask::List(range(from, to)),
        DeltaRequest::Bodies { keys } => Ask::Bodies(pb::DeltaKeys { keys: keys.clone() }),
        DeltaRequest::Rows { from, to } => Ask::Rows(range(from, to)),
    };
    pb::DeltaAsk { ask: Some(ask), checkpoint }
}

/// `None` if it is not a valid question.
pub fn read_delta_ask(asked: &pb::DeltaAsk) -> Option<DeltaRequest> {
    use pb::delta_ask::Ask;
    // A key begins with its table.
    let key = |key: &Bytes| (!key.is_empty()).then(|| key.clone());
    Some(match asked.ask.as_ref()? {
        Ask::SumsFrom(from) => DeltaRequest::Sums { from: key(from)? },
        Ask::List(range) => DeltaRequest::List { from: key(&range.from)?, to: key(&range.to)? },
        Ask::Bodies(asked) => {
            DeltaRequest::Bodies { keys: asked.keys.iter().map(key).collect::<Option<_>>()? }
        }
        Ask::Rows(range) => DeltaRequest::Rows { from: key(&range.from)?, to: key(&range.to)? },
    })
}

/// An answer.
pub fn delta_answer(reply: DeltaReply) -> pb::DeltaAnswer {
    let digest = |digest: &ShortDigest| Bytes::copy_from_slice(digest);
    let row = |(key, value)| pb::Row { key, value };
    let mut answer = pb::DeltaAnswer { crc: reply.crc, ..pb::DeltaAnswer::default() };
    let kind = match reply.content {
        DeltaContent::Sums(sums) => {
            let sum = |sum: Sum| pb::DeltaSum {
                digest: digest(&sum.digest),
                from: sum.from,
                to: sum.to,
                count: sum.count,
            };
            answer.sums = sums.into_iter().map(sum).collect();
            pb::DeltaKind::Sums
        }
        DeltaContent::List(list) => {
            let listed = |one: Listed| pb::DeltaListed {
                digest: digest(&one.digest),
                key: one.key,
                bytes: one.bytes,
            };
            answer.list = list.into_iter().map(listed).collect();
            pb::DeltaKind::List
        }
        DeltaContent::Bodies(rows) => {
            answer.rows = rows.into_iter().map(row).collect();
            pb::DeltaKind::Bodies
        }
        DeltaContent::Rows { rows, to } => {
            answer.rows = rows.into_iter().map(row).collect();
            answer.rows_to = to.unwrap_or_default();
            pb::DeltaKind::Rows
        }
    };
    answer.kind = kind.into();
    answer
}

/// `None` if it is not a valid answer.
pub fn read_delta_answer(answer: pb::DeltaAnswer) -> Option<DeltaReply> {
    let digest = |bytes: &Bytes| ShortDigest::try_from(&bytes[..]).ok();
    let kind = answer.kind();
    let rows = answer.rows.into_iter().map(|row| (row.key, row.value)).collect();
    let content = match kind {
        pb::DeltaKind::Unspecified => return None,
        pb::DeltaKind::Sums => {
            let sum = |sum: pb::DeltaSum| {
                let digest = digest(&sum.digest)?;
                Some(Sum { from: sum.from, to: sum.to, count: sum.count, digest })
            };
            DeltaContent::Sums(answer.sums.into_iter().map(sum).collect::<Option<_>>()?)
        }
        pb::DeltaKind::List => {
            let listed = |one: pb::DeltaListed| {
                let digest = digest(&one.digest)?;
                Some(Listed { key: one.key, digest, bytes: one.bytes })
            };
            DeltaContent::List(answer.list.into_iter().map(listed).collect::<Option<_>>()?)
        }
        pb::DeltaKind::Bodies => DeltaContent::Bodies(rows),
        pb::DeltaKind::Rows => {
            let to = (!answer.rows_to.is_empty()).then_some(answer.rows_to);
            DeltaContent::Rows { rows, to }
        }
    };
    Some(DeltaReply { content, crc: answer.crc })
}
