//! The jobs of the Rust client, which has a process of its own so that its time is not the node's.

use std::{hint::black_box, pin::pin, time::Duration};

use exosphere::{
    client::{Channel, Client, Listener, LiveState},
    live::Event,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::sleep;

use crate::{
    Outcome,
    app::{Rows, SAID, text},
};

/// The clients of this process. The first one does all that needs only one.
#[derive(Default)]
pub(crate) struct Clients {
    clients: Vec<Client>,
    channels: Vec<Channel>,
    listeners: Vec<Listener<String>>,
    followed: Option<LiveState<Rows>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", tag = "job")]
pub(crate) enum Job {
    /// Connects a further user for each topic, and subscribes to it.
    Join { url: String, topics: Vec<String> },
    /// Makes `count` calls, of which `at_once` are under way.
    Call { name: String, bytes: usize, count: usize, at_once: usize },
    /// Runs a query.
    Query { bytes: usize },
    /// Makes a call, and waits until all clients have heard its event.
    Say { bytes: usize },
    /// Waits until all clients have heard `count` events.
    Hear { count: usize },
    /// Loads a map, a table or a shared state, and follows it in place of the last one.
    Follow { topic: String },
    /// Waits for that state's changes for `ms`. With `copies`, calls `current` after each.
    Watch { ms: u64, copies: bool },
    /// Hears `count` writes to the channel's map, without a copy of the map.
    HearWrites { count: usize },
    /// Reads a stream to its end.
    Read { bytes: usize },
}

impl Clients {
    pub(crate) async fn run(&mut self, job: Job) -> Outcome {
        match job {
            Job::Join { url, topics } => self.join(&url, &topics).await?,
            Job::Call { name, bytes, count, at_once } => {
                let call = |_| self.channels[0].call::<()>(&name, text(0, bytes));
                let calls = stream::iter(0..count).map(call).buffer_unordered(at_once);
                calls.try_collect::<()>().await?;
            }
            Job::Query { bytes } => {
                self.channels[0].query::<String>("query", text(0, bytes)).await?;
            }
            Job::Say { bytes } => {
                self.channels[0].call::<()>("say", text(0, bytes)).await?;
                self.hear(1).await?;
            }
            Job::Hear { count } => self.hear(count).await?,
            Job::Follow { topic } => {
                self.followed = None;
                self.followed = Some(self.clients[0].shared_state(&topic).await?);
            }
            Job::Watch { ms, copies } => self.watch(Duration::from_millis(ms), copies).await?,
            Job::HearWrites { count } => {
                let mut writes = self.channels[0].on(Event::<Value>::new("map:set"));
                for _ in 0..count {
                    writes.next().await?;
                }
            }
            Job::Read { bytes } => {
                let mut stream = self.channels[0].stream("text").await?;
                while stream.current().is_none_or(|shown| shown.end.is_none()) {
                    stream.changed().await?;
                }
                if stream.current().is_none_or(|shown| shown.text.len() != bytes) {
                    return Err("the text is incomplete".into());
                }
            }
        }
        Ok(())
    }

    async fn join(&mut self, url: &str, topics: &[String]) -> Outcome {
        for topic in topics {
            let token = format!("Bearer rust-{}-{}", std::process::id(), self.clients.len());
            let client = Client::builder([url]).header("Authorization", token).await?;
            let channel = client.subscribe(topic).await?;
            self.listeners.push(channel.on(SAID));
            self.channels.push(channel);
            self.clients.push(client);
        }
        Ok(())
    }

    async fn watch(&mut self, time: Duration, copies: bool) -> Outcome {
        let state = self.followed.as_mut().ok_or("no state is followed")?;
        let mut end = pin!(sleep(time));
        let mut changes = 0;
        loop {
            tokio::select! {
                () = &mut end => break,
                changed = state.changed() => changed?,
            }
            changes += 1;
            if copies {
                black_box(state.current()?);
            } else {
                black_box(state.get::<Value>(&crate::app::key(changes))?);
            }
        }
        if changes == 0 { Err("the state has not changed".into()) } else { Ok(()) }
    }

    async fn hear(&mut self, count: usize) -> Outcome {
        for _ in 0..count {
            for listener in &mut self.listeners {
                listener.next().await?;
            }
        }
        Ok(())
    }
}
