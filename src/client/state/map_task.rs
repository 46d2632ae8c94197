//! Keeps a state up to date that is a map.
//!
//! The [`MapCopy`] has the entries, and hands a snapshot of them to the state's follower. The follower shows the client's
//! own changes, and plans the loads. Its own version stays 0.

use std::{mem, pin::pin, time::Duration};

use futures_util::{
    FutureExt,
    future::{Fuse, FusedFuture},
};
use parking_lot::Mutex;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use tokio::time::sleep_until;

use super::{
    ChannelSubscription, Inner,
    follower::{ReceivedChange, Revision},
    loading::load,
    map_copy::MapCopy,
};
use crate::{
    base::clock,
    client::{errors::SubscribeError, inbox::Event},
    proto::wire::map_event::MapEvent,
};

/// The numbers of the client's changes that are answered. They stay pending until the task has applied the events that
/// came before their answers.
#[derive(Debug, Default)]
pub(super) struct MapAnswers(Mutex<Vec<u64>>);

impl MapAnswers {
    pub(super) fn add(&self, number: u64) {
        self.0.lock().push(number);
    }

    fn take(&self) -> Vec<u64> {
        mem::take(&mut self.0.lock())
    }
}

impl<S: Clone + DeserializeOwned, C> Inner<S, C> {
    /// Applies events and runs loads, and passes each revision to `report`. Returns why the state has ended.
    pub(super) async fn run_map(
        &self,
        mut map: MapCopy,
        subscription: &mut ChannelSubscription,
        report: impl Fn(Revision),
    ) -> SubscribeError {
        let mut loading = pin!(Fuse::terminated());
        loop {
            let now = clock::now();
            let due = {
                let mut follower = self.follower.lock();
                follower.handle_timeout(now);
                if let Some(request) = follower.poll_load(now) {
                    map.begin_load();
                    let on_failure = |error| self.handle_failed_reload(error);
                    loading.set(
                        load::<IgnoredAny>(&self.channel, request, Duration::MAX, on_failure)
                            .fuse(),
                    );
                }
                report(follower.revision());
                follower.poll_timeout().into_iter().chain(map.state_due_at(now)).min()
            };
            let handled = tokio::select! {
                biased;
                event = subscription.events.recv() => {
                    self.handle_map_event(&mut map, event, !loading.is_terminated())
                }
                loaded = &mut loading => loaded.and_then(|(_, loaded)| self.handle_loaded_map(&mut map, loaded)),
                () = self.wake_task.notified() => {
                    self.settle_map_changes(&mut map);
                    continue;
                }
                () = sleep_until(due.unwrap_or_else(clock::far_off).into()) => {
                    self.show_entries(&mut map);
                    continue;
                }
            };
            if let Err(why) = handled {
                return why;
            }
        }
    }

    fn handle_map_event(
        &self,
        map: &mut MapCopy,
        event: Option<Event>,
        is_loading: bool,
    ) -> Result<(), SubscribeError> {
        let is_stale = match event.ok_or_else(|| self.why_client_ended())? {
            Event::Message(received) => match MapEvent::parse(&received.message) {
                Some(event) => {
                    map.handle_event(event);
                    false
                }
                None => {
                    let notice: Value = received.message.parse_json().unwrap_or_default();
                    let checksum = notice["version"].as_u64().unwrap_or(0);
                    notice["reset"] == true || (!is_loading && !map.try_confirm(checksum))
                }
            },
            Event::ChannelEnded { reason, .. } => return Err(self.why_ended(reason)),
            _ => true,
        };
        if is_stale {
            map.handle_gap();
            self.follower.lock().handle_received(ReceivedChange::Reset, clock::now());
        }
        Ok(())
    }

    fn handle_loaded_map(
        &self,
        map: &mut MapCopy,
        loaded: Option<MapCopy>,
    ) -> Result<(), SubscribeError> {
        let no_map =
            || SubscribeError::Refused { reason: "on this node, the state is no map".to_owned() };
        map.handle_loaded(loaded.ok_or_else(no_map)?);
        let loaded = ReceivedChange::LoadedEntries(map.take_state(clock::now()));
        self.follower.lock().handle_received(loaded, clock::now());
        Ok(())
    }

    /// Replaces the client's answered changes with what they have written.
    fn settle_map_changes(&self, map: &mut MapCopy) {
        self.show_entries(map);
        for number in self.map.iter().flat_map(MapAnswers::take) {
            let version = None;
            self.follower.lock().handle_answer(number, version, clock::now());
        }
    }

    fn show_entries(&self, map: &mut MapCopy) {
        if map.state_due_at(clock::now()).is_some() {
            let state = map.take_state(clock::now());
            self.follower.lock().handle_received(ReceivedChange::Entries(state), clock::now());
        }
    }
}
