//! The device of one user.

use exosphere::client::Client;
use futures_util::FutureExt;
use tokio::sync::mpsc;

use super::site::{BROKEN, PATH, ROOM, SharedRecord, text_of};
use crate::lines::Uplink;

/// What a user does.
#[derive(Debug)]
pub(super) enum Command {
    PushToRoom(usize),
    PushToPath(usize),
    OpenBrokenChannel,
}

pub(super) struct Device {
    pub(super) uplink: Uplink,
    pub(super) commands: mpsc::UnboundedSender<Command>,
}

/// Connects a user, first to the node `home`, and subscribes to the room.
pub(super) async fn start(
    user: usize,
    uplink: Uplink,
    (home, nodes): (usize, usize),
    polls: bool,
    record: SharedRecord,
) -> Device {
    let url = |node| format!("ws://127.0.0.1:{}{PATH}", 1 + (home + node) % nodes);
    let dialer = uplink.clone();
    let mut builder = Client::builder((0..nodes).map(url))
        .header("user", user.to_string())
        .dial_with(move |port| dialer.connect(usize::from(port) - 1));
    if polls {
        builder = builder.long_polling_only();
    }
    let mut client = builder.connect().await.unwrap();
    let room = client.subscribe(ROOM).await.unwrap();
    let (commands, mut received) = mpsc::unbounded_channel();
    crate::spawn(async move {
        loop {
            let command = tokio::select! {
                biased;
                Some(event) = client.next() => {
                    record.lock().see(user, &event);
                    continue;
                }
                command = received.recv() => command,
            };
            let (push, pushed) = match command {
                Some(Command::PushToRoom(push)) => {
                    let room = room.clone();
                    (push, async move { room.push(text_of(push)).await }.boxed())
                }
                Some(Command::PushToPath(push)) => (push, client.push(text_of(push)).boxed()),
                Some(Command::OpenBrokenChannel) => {
                    let subscribe = client.subscribe(BROKEN);
                    crate::spawn(async move {
                        let _channel = subscribe.await;
                        std::future::pending().await
                    });
                    continue;
                }
                None => return,
            };
            let record = record.clone();
            crate::spawn(async move {
                if pushed.await.is_ok() {
                    record.lock().acknowledge(push);
                }
            });
        }
    });
    Device { uplink, commands }
}
