//! A machine. It gets hotter while it runs, and cools down once it is stopped.

use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use exosphere::{client::Client, live::asking::Question};

use crate::server::READINGS;

/// Stops a machine. The answer says whether it was running.
pub(crate) const STOP: Question<(), bool> = Question::new("stop");

pub(crate) async fn run(name: &str, nodes: &[&str]) -> Result<(), Box<dyn Error>> {
    let urls = nodes.iter().map(|node| format!("ws://{node}/live?user={name}"));
    let client = Client::builder(urls).retry_first_connection().await?;

    let is_running = Arc::new(AtomicBool::new(true));
    let switch = Arc::clone(&is_running);
    client.subscribe("@me").await?.answer(STOP, move |(), _id| {
        let was_running = switch.swap(false, Relaxed);
        async move { Ok(was_running) }
    });

    let readings = client.subscribe(READINGS).await?;
    let mut degrees: u32 = 70;
    loop {
        degrees = if is_running.load(Relaxed) { degrees + 2 } else { degrees - 5 }.clamp(20, 120);
        if let Err(error) = readings.call::<()>("report", degrees).await {
            eprintln!("a reading may be lost: {error}");
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
