//! `FetchMessage`. The message is read in pieces as the caller takes them, so the stream outlives a failover.

use dag_api::limits::CHUNK_BYTES_MAX;
use dag_client::v1::{BodyChunk, FetchMessageRequest, FetchMessageResponse, MessageView};
use dag_client::{Problem, Reason};
use tonic::Status;

use super::call::{Call, drop_token, mailbox_of};
use super::outlet::Outlet;
use super::status;

const PIECE_BYTES: u64 = 1 << 20;

pub async fn fetch(
    call: Call,
    mut request: FetchMessageRequest,
    outlet: Outlet<FetchMessageResponse>,
) -> Result<(), Status> {
    let mailbox = mailbox_of(request.mailbox.as_ref())?;
    drop_token(&mut request.read);
    let read = |offset, left: u64, view| {
        let length = left.min(PIECE_BYTES);
        let piece = FetchMessageRequest { offset, length, view, ..request.clone() };
        call.client.fetch_range(mailbox, piece)
    };
    let (mut offset, wanted) =
        (request.offset, if request.length == 0 { u64::MAX } else { request.length });
    let (mut frame, mut piece) =
        read(offset, wanted, request.view).await.map_err(status::of_error)?;
    if piece.is_empty() {
        return outlet.send(frame).await;
    }
    let size = frame.section_size;
    let end = offset.saturating_add(wanted).min(size);
    while offset < end {
        if piece.is_empty() {
            let next = read(offset, end - offset, MessageView::Flags.into()).await;
            let (first, content) = next.map_err(status::of_error)?;
            // Nodes of different releases may find a section in different places.
            if first.section_size != size {
                let text = "the section changed while it was read; fetch it again";
                return Err(status::unavailable(Problem::new(Reason::OutcomeUnknown, text)));
            }
            piece = content;
        }
        let data = piece.split_to(piece.len().min(CHUNK_BYTES_MAX));
        let chunk = BodyChunk { offset, crc32: crc32fast::hash(&data), data };
        offset += chunk.data.len() as u64;
        frame.chunk = Some(chunk);
        outlet.send(std::mem::take(&mut frame)).await?;
    }
    Ok(())
}
