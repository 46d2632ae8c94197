//! Waits while the database is away.

use std::time::Duration;

use exosphere::{Refusal, Session};
use tracing::{error, warn};

use crate::store::{StoreError, in_time};

const AGAIN_AFTER: Duration = Duration::from_millis(300);

/// Does some work with the store again and again, until the database answers. The client is told that it
/// waits. Meanwhile its further messages wait, too, and those of others do not.
///
/// The node that runs this may die. Then another one handles the message, and waits there.
pub(crate) async fn until_stored<T, F>(
    session: &Session,
    mut work: impl FnMut() -> F,
) -> Result<T, Refusal>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let mut is_told = false;
    loop {
        match in_time(work()).await {
            Ok(done) => return Ok(done),
            Err(StoreError::Refused(why)) => {
                error!("the database refuses a statement: {why}");
                return Err(Refusal::new("This could not be stored. Trying again does not help."));
            }
            Err(StoreError::Away(why)) if !is_told => {
                warn!("a message waits for the database: {why}");
                let _ = session.send(r#"{"type":"waiting"}"#).await; // The session may have ended.
                is_told = true;
            }
            Err(StoreError::Away(_)) => {}
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}
