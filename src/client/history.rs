//! Pages of older messages, which a client fetches with HTTP requests, separately from its connection.

use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;
use thiserror::Error;
use tokio::time::sleep;
use tokio_tungstenite::tungstenite::http::StatusCode;

use super::{
    connector::{POSITION, TRACKING_ID},
    handle::Client,
    inbox::Received,
    requests::Requests,
};
use crate::proto::{Older, wire::postman::FromNode};

/// How long a node may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// How often the client retries a page, and the first delay, which then doubles. The session, or messages
/// that the client has, may not be replicated to the node yet.
const RETRIES: u32 = 6;
const FIRST_PAUSE: Duration = Duration::from_millis(50);

/// Some older messages of the topic of a client's path: see [`Client::history`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct OlderMessages {
    /// The messages, oldest first, except those that [`Client::next`] delivers.
    pub messages: Vec<Received>,
    /// The position before these messages, at which the next older page ends.
    pub start: String,
    /// Whether there are messages older than this page, and whether they are still kept.
    pub older: Older,
}

/// Why a client could not read older messages.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum HistoryError {
    /// The client is not connected, or its node gave no answer. Trying again may help.
    #[error("no node answers: {reason}")]
    Unreachable {
        /// A human-readable reason.
        reason: String,
    },
    /// A node refused the request. Trying again helps only if the reason is a temporary one.
    #[error("the node refuses to show older messages: {reason}")]
    Refused {
        /// A human-readable reason.
        reason: String,
    },
}

impl Client {
    /// Returns the last `at_most` older messages of the topic of the client's path, or those before the
    /// [start](OlderMessages::start) of another page. `at_most` is 1 to 1,000.
    ///
    /// Each message comes once: on one of these pages, or from [`next`](Self::next). No message is missing between them.
    /// After [`Event::Expired`](super::Event::Expired), begin with the last page again.
    ///
    /// `Builder::history` on the nodes sets how much is kept.
    ///
    /// # Errors
    ///
    /// [`HistoryError`]: there is no page.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, messages that were on their way to the client may be on the next page only.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use exosphere::{Older, client::Client};
    ///
    /// # async fn example(client: &Client) -> Result<(), exosphere::client::HistoryError> {
    /// let mut page = client.history(None, 50).await?;
    /// while page.older == Older::Kept {
    ///     page = client.history(Some(&page.start), 50).await?;
    /// }
    /// if page.older == Older::Dropped {
    ///     println!("there were older messages, which are no longer kept");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn history(
        &self,
        before: Option<&str>,
        at_most: usize,
    ) -> Result<OlderMessages, HistoryError> {
        let live = self.shared.look(|machine| machine.inbox.live_since().map(str::to_owned));
        let mut end = before.map(str::to_owned).or(live);
        loop {
            let page = self.read_page(end, at_most).await?;
            if !page.messages.is_empty() || page.older != Older::Kept {
                return Ok(page);
            }
            end = Some(page.start); // The client has all of this page already.
        }
    }

    async fn read_page(&self, end: Option<String>, at_most: usize) -> PageResult {
        for attempt in 0..RETRIES {
            if let Ok(page) = self.try_page(end.clone(), at_most).await {
                return Ok(page);
            }
            sleep(FIRST_PAUSE * (1 << attempt)).await;
        }
        self.try_page(end, at_most).await
    }

    async fn try_page(&self, end: Option<String>, at_most: usize) -> PageResult {
        let unreachable = |reason: String| HistoryError::Unreachable { reason };
        let last_node = self.shared.last_node.lock().clone();
        let (connector, address) =
            last_node.ok_or_else(|| unreachable("not connected".to_owned()))?;
        let own = [
            (TRACKING_ID, Some(self.session().to_string())),
            (POSITION, end),
            (HISTORY, Some(at_most.to_string())),
        ];
        let mut requests = Requests::new(&connector, &address);
        let answer = requests.send(&own, None, ANSWER_WITHIN).await;
        let answer = answer.map_err(|error| unreachable(error.to_string()))?;
        if answer.status != StatusCode::OK {
            return Err(HistoryError::Refused { reason: answer.reason().to_owned() });
        }
        self.accept_page(&answer.body)
            .ok_or_else(|| unreachable("the answer is not from a node".into()))
    }

    /// Parses a page, and leaves out the messages that the connection delivers. `None` if the text is invalid.
    fn accept_page(&self, text: &str) -> Option<OlderMessages> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            messages: Vec<&'a RawValue>,
            start: String,
            older: String,
        }
        let Fields { messages, start, older } = serde_json::from_str(text).ok()?;
        let decode = |text: &RawValue| match FromNode::decode(text.get()) {
            Ok(Some(FromNode::Message { id, topic, cause, message, .. })) => {
                Some((Received { id, topic, message }, cause))
            }
            _ => None,
        };
        let messages: Vec<_> = messages.into_iter().map(decode).collect::<Option<_>>()?;
        let messages = self.shared.with_quietly(|machine, _| {
            let seen = &mut machine.inbox.seen;
            let unseen = messages.into_iter().filter_map(|(received, cause)| {
                seen.record_older(&received.topic, received.id, cause).then_some(received)
            });
            unseen.collect()
        });
        let older = match &*older {
            "kept" => Older::Kept,
            "dropped" => Older::Dropped,
            _ => Older::None,
        };
        Some(OlderMessages { messages, start, older })
    }
}

type PageResult = Result<OlderMessages, HistoryError>;

const HISTORY: &str = "X-Exosphere-History";
