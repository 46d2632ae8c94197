//! Adds the pages of channels to an answer while it is delivered, so that no journal carries them.
//!
//! The answer has one `Outcome` for each channel that the client has asked about. The journal carries only a *plan* of
//! each page: its topic, where it ends, and how many messages it may have.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::{MAX_MESSAGES, Reader, name_of, page_for, postman_frame};
use crate::{
    hub::{HeldPage, Hub},
    id::{MessageId, SessionId},
    message::Message,
    proto::{
        Entry, Page, Position,
        wire::channels::{OlderPage, Outcome, PlannedPage},
    },
};

/// How many bytes the pages of one answer may have, besides one message that is larger than this.
const PAGES_BYTES: usize = 512 << 10;

/// Completes the answer to a client's request about channels, if it [has planned pages](Entry::has_pages): replaces
/// each plan with the page of history that it describes. All pages share `PAGES_BYTES`, and their memory is added to
/// `page_memory`. A page that cannot be read now tells the client to ask again. Returns `None` if the answer is not
/// valid JSON.
pub(in crate::server) fn fill_pages(
    hub: &Hub,
    session: SessionId,
    answer: &Entry,
    page_memory: &mut Vec<HeldPage>,
) -> Option<Arc<Entry>> {
    let mut outcomes: Vec<Outcome> = answer.message().parse_json().ok()?;
    let mut bytes_left = PAGES_BYTES;
    for outcome in &mut outcomes {
        let Some(planned) = outcome.page.take() else { continue };
        let retry_outcome = |error| Outcome { error, again: true, ..Outcome::default() };
        let filled = fill(hub, session, *planned, &mut bytes_left, page_memory)
            .unwrap_or_else(retry_outcome);
        *outcome =
            Outcome { topic: std::mem::take(&mut outcome.topic), joined: outcome.joined, ..filled };
    }
    Some(Arc::new(answer.with_pages(Message::json(&outcomes).ok()?)))
}

/// Reads the page of history that `planned` describes, and returns the planned outcome with that page in it.
/// `bytes_left` is the number of bytes that the answer still has room for, and is reduced by the page's size. A page
/// that is too large for an empty answer is cut to its latest messages. Private ones yield to the others.
///
/// After an error the client asks again: at once for `None`, as when earlier pages have used up the room, and after a
/// pause if the error has a text.
fn fill(
    hub: &Hub,
    session: SessionId,
    planned: PlannedPage,
    bytes_left: &mut usize,
    page_memory: &mut Vec<HeldPage>,
) -> Result<Outcome, Option<String>> {
    let PlannedPage { topic, at_most, before, mut outcome } = planned;
    let [before, joined] =
        [&before, &outcome.position].map(|token| Position::parse_token(token.as_ref()?).ok());
    // A first page meets this if the client has moved since it joined. Its next request lets it in here.
    let not_subscribed =
        || before.is_some().then(|| "the client has not subscribed to this topic".to_owned());
    let record = hub.read(|core| {
        // Otherwise messages between the page and the later ones could be missing.
        if before.iter().chain(&joined).any(|position| !core.has_reached(session, position)) {
            return Err(Some("this node is catching up".to_owned()));
        }
        let is_admitted = core.is_admitted(session, &topic);
        core.replica().session(session).filter(|_| is_admitted).cloned().ok_or_else(not_subscribed)
    })?;
    let user = record.holder.principal.as_ref();
    let reader = Reader { session, path: &record.path, topic: &topic, user };
    reader.check(hub).map_err(|denial| Some(denial.reason().to_string()))?;
    let mut at_most = at_most.min(MAX_MESSAGES);
    let (page, frames) = loop {
        let page = page_for(hub, session, &topic, |_| before.clone(), at_most);
        let mut page = page.ok_or_else(not_subscribed)?;
        let mut frames = latest_frames(&page, *bytes_left);
        let left_out = &page.entries[..page.entries.len() - frames.len()];
        if *bytes_left == PAGES_BYTES
            && left_out.iter().any(|entry| !entry.is_private())
            && page.entries.iter().any(|entry| entry.is_private())
        {
            page.entries.retain(|entry| !entry.is_private());
            frames = latest_frames(&page, *bytes_left);
        }
        if frames.len() == page.entries.len() {
            break (page, frames);
        }
        if *bytes_left < PAGES_BYTES {
            *bytes_left = 0; // Further pages wait for the next request, too.
            return Err(None);
        }
        at_most = frames.len().min(at_most - 1);
    };
    *bytes_left -= frames.iter().map(|frame| room_for(frame.len())).sum::<usize>();
    let bytes = frames.iter().map(String::len).sum();
    reader.charge_rate(hub, bytes);
    page_memory.push(hub.gate().reads().hold(user, bytes));
    let messages = frames.into_iter().rev().filter_map(|frame| RawValue::from_string(frame).ok());
    let next = page.end.iter().map(|(origin, seq)| MessageId::new(origin, seq).to_string());
    outcome.history = Some(OlderPage {
        messages: messages.collect(),
        start: page.start.token(),
        older: name_of(page.older).to_owned(),
        next: next.collect(),
        gap: page.has_gap,
    });
    outcome.position = outcome.position.map(|_| page.end.token());
    Ok(outcome)
}

/// Encodes the latest messages of a page, the latest first, as far as they fit into `room` bytes.
fn latest_frames(page: &Page, mut room: usize) -> Vec<String> {
    let mut frames = Vec::new();
    for entry in page.entries.iter().rev() {
        if room_for(entry.message().len()) > room {
            break; // This saves the encoding.
        }
        let frame = postman_frame(entry).encode();
        let Some(rest) = room.checked_sub(room_for(frame.len())) else { break };
        room = rest;
        frames.push(frame);
    }
    frames
}

/// Returns how much of an answer's room a frame takes. One that exceeds the whole room takes just over half of it, so
/// that an answer holds one such frame, but never two.
fn room_for(bytes: usize) -> usize {
    if bytes > PAGES_BYTES { PAGES_BYTES / 2 + 1 } else { bytes }
}
