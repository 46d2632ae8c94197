//! Pages of older messages, which a client fetches with HTTP requests, separately from its connection.

use std::{io, time::Duration};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::value::RawValue;
use thiserror::Error;
use tokio::time::sleep;
use tokio_tungstenite::tungstenite::http::StatusCode;

use super::{
    channels::ENDED,
    connector::POSITION,
    handle::Client,
    inbox::Received,
    machine::ClientMachine,
    requests::{HttpReader, HttpResponse},
    shared::Shared,
    subscribing::Channel,
};
use crate::proto::{Backoff, Older, wire::channels::HEADER as CHANNEL};

/// How long a node may be silent.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// The most messages of a page.
const MAX_MESSAGES: usize = 1_000;

/// How often the client retries a page, and the pauses in between.
const RETRIES: u32 = 6;
const BACKOFF: Backoff = Backoff::from_millis(50, 3_200);

/// How a node's 403 begins if it does not know the session as a member, and how often the client retries then. Behind a
/// balancer, the session may not be replicated to that node yet.
const NO_MEMBER: &str = "only a session";
const NO_MEMBER_RETRIES: u32 = 3;

/// Some older messages of a topic: see [`Client::history`] and [`Channel::history`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct OlderMessages {
    /// The messages, oldest first, except those that [`Client::next`] delivers.
    pub messages: Vec<Received>,
    /// The position before these messages, at which the next older page ends.
    pub start: String,
    /// Whether there are messages older than this page, and whether they are still kept.
    pub older: Older,
    /// True if messages are missing among these, because they were lost before they reached the history.
    pub has_gap: bool,
}

/// Why a client could not read older messages.
#[derive(Clone, Eq, Error, PartialEq)]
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

debug_as_sentence!(HistoryError);

impl Client {
    /// Returns the last `at_most` older messages of the topic of the client's path, or those before the
    /// [start](OlderMessages::start) of another page. `at_most` is 1 to 1,000.
    ///
    /// Each message comes once: on one of these pages, or from [`next`](Self::next). No message is missing between
    /// them, unless a page [has a gap](OlderMessages::has_gap). After [`Event::Expired`](super::Event::Expired),
    /// begin with the last page again.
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
        let live =
            self.shared.read(|machine| machine.inbox.live_start_position().map(str::to_owned));
        PageReader { shared: &self.shared, channel: None, at_most, scope: Scope::Unseen }
            .read(before.map(str::to_owned).or(live))
            .await
    }
}

impl Channel {
    /// Does the same as [`Client::history`] for this channel. The first page ends where the messages begin that
    /// [`Client::next`] has delivered, those of [`Subscribe::history`](super::Subscribe::history) included.
    ///
    /// # Errors
    ///
    /// [`HistoryError`]: there is no page. The channel's guard is asked for each page.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn history(
        &self,
        before: Option<&str>,
        at_most: usize,
    ) -> Result<OlderMessages, HistoryError> {
        // After a change of user the channel reopens, and its start is unknown until then.
        self.shared.wait_for_channels(|machine| !machine.channels.is_opening(&self.name)).await;
        let start =
            self.shared.read(|machine| machine.channels.start(&self.name).map(str::to_owned));
        let start = start
            .filter(|_| !self.hold.is_released())
            .ok_or_else(|| HistoryError::Refused { reason: ENDED.to_owned() })?;
        let end = before.map_or(start, str::to_owned);
        self.page_reader(at_most, Scope::Unseen).read(Some(end)).await
    }

    /// Fetches the history of a channel whose topic the client had already. Waits while the client is offline.
    pub(super) async fn late_history(&self, end: String) -> Option<OlderMessages> {
        self.until_answerable().await;
        self.page_reader(self.hold.late_history, Scope::All).read(Some(end)).await.ok()
    }

    /// Fetches the longest page that ends `before` another, or else with the last received message. Waits while the
    /// client is offline.
    pub(super) async fn whole_page(&self, before: Option<String>) -> Option<OlderMessages> {
        self.until_answerable().await;
        let received =
            || self.shared.read(|it| it.channels.current_position(&self.name, &it.inbox.seen));
        self.page_reader(MAX_MESSAGES, Scope::All).read(Some(before.or_else(received)?)).await.ok()
    }

    async fn until_answerable(&self) {
        let can_answer = |machine: &ClientMachine| {
            (machine.is_live() || machine.is_ended() || !self.hold.is_active()).then_some(())
        };
        self.shared.until(can_answer).await;
    }

    fn page_reader(&self, at_most: usize, scope: Scope) -> PageReader<'_> {
        PageReader { shared: &self.shared, channel: Some(&self.name), at_most, scope }
    }
}

/// Reads the pages of a channel, or else of the connection's path.
struct PageReader<'a> {
    shared: &'a Shared,
    channel: Option<&'a str>,
    at_most: usize,
    scope: Scope,
}

/// Which messages of a page the caller gets.
#[derive(Clone, Copy)]
enum Scope {
    /// Those that the connection does not deliver.
    Unseen,
    All,
}

impl PageReader<'_> {
    /// Returns the page that ends at `end`. Skips pages that have no gap and no new message.
    async fn read(&self, mut end: Option<String>) -> PageResult {
        loop {
            let page = self.read_page(end).await?;
            if !page.messages.is_empty() || page.has_gap || page.older != Older::Kept {
                return Ok(page);
            }
            end = Some(page.start); // The client has all of this page already.
        }
    }

    /// Requests one page, and retries temporary failures with a backoff. Fails if the user changes meanwhile.
    async fn read_page(&self, end: Option<String>) -> PageResult {
        let protocol_headers = [
            (POSITION, end),
            (HISTORY, Some(self.at_most.to_string())),
            (
                CHANNEL,
                self.channel.map(|name| utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()),
            ),
        ];
        let author = self.shared.read(|machine| machine.current_user.author());
        let mut attempt = 0;
        loop {
            let answer = HttpReader::new(self.shared).get(&protocol_headers, ANSWER_WITHIN).await;
            if self.shared.read(|machine| machine.current_user.is_current_author(author))
                == Some(false)
            {
                return Err(unreachable("the client is another user now"));
            }
            let mut pause = BACKOFF.pause(attempt);
            // Each kind of failure allows its own number of retries.
            let (page, retries) = match answer {
                Ok(answer) if answer.status == StatusCode::OK => {
                    (self.accept_page(&answer.body), RETRIES)
                }
                Ok(answer) => {
                    pause = pause.max(answer.retry_after.unwrap_or_default());
                    (
                        Err(HistoryError::Refused { reason: answer.reason().to_owned() }),
                        retries_after(&answer),
                    )
                }
                Err(error) if error.kind() == io::ErrorKind::NotConnected => {
                    (Err(unreachable("not connected")), 0)
                }
                Err(error) => (Err(unreachable(&error.to_string())), RETRIES),
            };
            if page.is_ok() || attempt >= retries || pause > ANSWER_WITHIN {
                return page;
            }
            sleep(pause).await;
            attempt += 1;
        }
    }

    /// Parses a page, and leaves out the messages that are not in the scope.
    fn accept_page(&self, text: &str) -> PageResult {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            messages: Vec<&'a RawValue>,
            start: String,
            older: String,
            #[serde(default)]
            gap: bool,
        }
        let invalid = || unreachable("the answer is not from a node");
        let Fields { messages, start, older, gap } =
            serde_json::from_str(text).map_err(|_| invalid())?;
        let frames = messages.iter().map(|frame| frame.get());
        let messages = match self.scope {
            Scope::Unseen => {
                self.shared.update_without_waking(|machine, _| machine.inbox.accept_page(frames))
            }
            Scope::All => frames.filter_map(Received::decode).map(|(message, _)| message).collect(),
        };
        let older = match &*older {
            "kept" => Older::Kept,
            "dropped" => Older::Dropped,
            _ => Older::None,
        };
        Ok(OlderMessages { messages, start, older, has_gap: gap })
    }
}

/// Returns how many retries this error response allows.
fn retries_after(answer: &HttpResponse) -> u32 {
    match answer.status.as_u16() {
        408 | 410 | 429 | 500.. => RETRIES,
        403 if answer.reason().starts_with(NO_MEMBER) => NO_MEMBER_RETRIES,
        _ => 0,
    }
}

fn unreachable(reason: &str) -> HistoryError {
    HistoryError::Unreachable { reason: reason.to_owned() }
}

type PageResult = Result<OlderMessages, HistoryError>;

const HISTORY: &str = "X-Exosphere-History";
