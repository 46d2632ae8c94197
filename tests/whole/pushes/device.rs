//! A device, from one sign-in to its sign-out.

use std::time::Duration;

use exosphere::{
    AnswerError,
    client::{Channel, Client, ConnectionState, SubscribeError},
};
use futures_util::FutureExt;
use tokio::{sync::mpsc, time::interval};

use super::site::{HandlerAction, PATH, ROOM, SharedRecord};
use crate::{lines::Uplink, soon::TICK};

/// How a device connects.
#[derive(Clone)]
pub(super) struct Setup {
    pub(super) uplink: Uplink,
    /// How long the uplink takes in each direction.
    pub(super) delay: Duration,
    pub(super) nodes: usize,
    pub(super) polls: bool,
    pub(super) token_life: Duration,
}

/// What a user does.
#[derive(Debug)]
pub(super) enum Command {
    /// Pushes to the channel, or else to the path of the connection.
    Push {
        wait: Duration,
        task: HandlerAction,
        is_to_channel: bool,
    },
    Ask {
        wait: Duration,
        task: HandlerAction,
    },
    /// Subscribes to a further channel, and leaves it again.
    Open,
    Renew,
}

struct Device {
    visit: usize,
    record: SharedRecord,
    uplink: Uplink,
    client: Client,
    room: Channel,
}

/// Signs in. Returns the number of that visit, and where its commands go.
pub(super) async fn start(
    setup: Setup,
    record: &SharedRecord,
) -> (usize, mpsc::UnboundedSender<Command>) {
    let Setup { uplink, nodes, polls, token_life, .. } = setup;
    let visit = record.lock().sign_in();
    let urls =
        (0..nodes).map(|node| format!("ws://127.0.0.1:{}{PATH}", 1 + (visit + node) % nodes));
    let clock = record.clone();
    let dialer = uplink.clone();
    let mut builder = Client::builder(urls)
        .header_with("token", move || {
            format!("{visit} {}", (clock.lock().steps.now() + token_life).as_millis())
        })
        .on_question(async |_| Ok("yes".into()))
        .dial_with(move |port| dialer.connect(usize::from(port) - 1));
    if polls {
        builder = builder.long_polling_only();
    }
    let client = builder.connect().await.unwrap();
    let room = client.subscribe(ROOM).await.unwrap();
    let (commands, received) = mpsc::unbounded_channel();
    crate::spawn(Device { visit, record: record.clone(), uplink, client, room }.run(received));
    (visit, commands)
}

impl Device {
    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        let mut ticks = interval(TICK);
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => self.watch(),
                Some(event) = self.client.next() => self.record.lock().see(self.visit, &event),
                command = commands.recv() => match command {
                    Some(command) => self.obey(command),
                    None => return,
                },
            }
        }
    }

    fn watch(&self) {
        let is_connected = self.client.state() == ConnectionState::Connected;
        let mut record = self.record.lock();
        let now = record.steps.now();
        for place in self.uplink.take_nodes() {
            record.faults.see(self.visit, place, now);
        }
        record.watch(self.visit, self.uplink.are_nodes_linked(), is_connected);
    }

    fn obey(&self, command: Command) {
        let record = self.record.clone();
        match command {
            Command::Push { wait, task, is_to_channel } => {
                let push = record.lock().send(self.visit, wait, task, false);
                let room = self.room.clone();
                let pushed = if is_to_channel {
                    async move { room.push(push.to_string()).await }.boxed()
                } else {
                    self.client.push(push.to_string()).boxed()
                };
                let granted = self.client.subscribe(format!("/granted/{push}"));
                crate::spawn(async move {
                    if pushed.await.is_err() {
                        return;
                    }
                    record.lock().acknowledge(push);
                    if task == HandlerAction::Grant {
                        let channel = granted.await;
                        let is_refused = matches!(channel, Err(SubscribeError::Refused { .. }));
                        record.lock().check_grant(push, is_refused);
                    }
                });
            }
            Command::Ask { wait, task } => {
                let push = record.lock().send(self.visit, wait, task, true);
                let room = self.room.clone();
                crate::spawn(async move {
                    let is_temporary =
                        match room.ask(push.to_string(), Duration::from_secs(600)).await {
                            Ok(_) => None,
                            Err(AnswerError::Failed { .. }) => Some(true),
                            Err(AnswerError::Refused { .. }) => Some(false),
                            Err(_) => return,
                        };
                    record.lock().acknowledge(push);
                    record.lock().tell(push, is_temporary);
                });
            }
            Command::Open => {
                let opening = record.lock().begin_opening(self.visit);
                let subscribe = self.client.subscribe(format!("/room/{opening}")).history(5);
                crate::spawn(async move {
                    let channel = subscribe.await;
                    record.lock().end_opening(opening, channel.is_ok());
                    if let Ok(channel) = channel {
                        channel.unsubscribe();
                    }
                });
            }
            Command::Renew => self.client.renew(),
        }
    }
}
