//! The shop's clients. Each makes one call at a time, and repeats it with its key until it has an answer.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use exosphere::{
    client::{Channel, Client, ListenError},
    proto::dice::Dice,
};
use futures_util::future::join_all;
use porcupine_rs::Operation;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{sleep, timeout};

use crate::{
    checker::{Call, History},
    shop::{Contents, SOLD},
};

/// How long a page may take to show the last commit. A checksum corrects it every 10 s.
const SHOWN_WITHIN: Duration = Duration::from_secs(60);

/// What the clients of one run have seen.
#[derive(Default)]
pub(crate) struct Record {
    pub(crate) history: RefCell<History>,
    /// How many tries of calls have failed.
    pub(crate) failures: Cell<u32>,
    /// Rises with each beginning and each end of a call. All clients share one thread, so that is their real order.
    clock: Cell<i64>,
    is_over: Cell<bool>,
    heard: RefCell<BTreeSet<u32>>,
    gaps: Cell<u32>,
}

impl Record {
    /// Lets the clients call until `faults` has ended. The last one also follows the table and the events.
    pub(crate) async fn run(
        &self,
        clients: &[Client],
        seed: u64,
        faults: impl Future<Output = ()>,
    ) {
        let watcher = clients.last().unwrap();
        let mut copy = watcher.shared_state::<BTreeMap<String, u32>>("/shop").await.unwrap();
        let (shown, mut sales) = (copy.clone(), copy.on(SOLD));
        let watching = async {
            loop {
                tokio::select! {
                    biased;
                    sale = sales.next() => match sale {
                        Ok(sale) => assert!(self.heard.borrow_mut().insert(sale.data), "{sale:?} comes twice"),
                        Err(ListenError::Gap) => self.gaps.set(self.gaps.get() + 1),
                        Err(error) => panic!("{error}"),
                    },
                    changed = copy.changed() => {
                        let state = changed.map(|()| copy.state()).unwrap();
                        assert_eq!(state.get("last"), state.get("count"), "half of a transaction is shown");
                    }
                }
            }
        };
        let calling = async {
            let callers = join_all(clients.iter().zip(0..).map(|(it, id)| self.call(it, id, seed)));
            tokio::join!(biased; callers, async { self.is_over.set((faults.await, true).1) });
            let (_, last) = self.look(&watcher.subscribe("/shop").await.unwrap(), 0).await;
            let has_all = || self.gaps.get() > 0 || self.heard.borrow().len() == last as usize;
            let caught_up = timeout(SHOWN_WITHIN, async {
                while shown.state().get("last") != Some(&last) || !has_all() {
                    sleep(Duration::from_millis(50)).await;
                }
            });
            let heard = || self.heard.borrow().len();
            assert!(caught_up.await.is_ok(), "of {last}: {:?}, {} events", shown.state(), heard());
            assert!(self.heard.borrow().last() <= Some(&last), "a sale was heard and never made");
        };
        tokio::select! {
            biased;
            () = calling => {}
            () = watching => {}
        }
    }

    /// Returns how many calls have their answers.
    pub(crate) fn answered(&self) -> usize {
        self.history.borrow().len()
    }

    async fn call(&self, client: &Client, id: u32, seed: u64) {
        let mut dice = Dice::new(seed << 8 | u64::from(id));
        let shop = client.subscribe("/shop").await.unwrap();
        while !self.is_over.get() {
            sleep(dice.millis(0..400)).await;
            let keyed = shop.with_key(&format!("{:016x}", dice.roll()));
            let dish = dice.pick(&["soup", "pie", "tea"]).unwrap().to_owned();
            let began = self.tick();
            let call = match dice.below(20) {
                0 => {
                    Call::Discard(dish.clone(), self.insist(&keyed, "discard", dish).await.unwrap())
                }
                1..5 => {
                    Call::Restock(dish.clone(), self.insist(&keyed, "restock", dish).await.unwrap())
                }
                5..16 => Call::Sell(dish.clone(), self.insist(&keyed, "sell", dish).await),
                16..19 => {
                    self.look(&shop, id).await;
                    continue;
                }
                _ => {
                    // This makes the log long, so that snapshots are taken.
                    self.insist::<()>(&keyed, "weigh", 400_000).await;
                    continue;
                }
            };
            self.add(id, began, call);
        }
    }

    /// Returns `None` if the dish is sold out.
    async fn insist<T: DeserializeOwned>(
        &self,
        shop: &Channel,
        name: &str,
        data: impl Serialize,
    ) -> Option<T> {
        loop {
            match shop.call(name, &data).await {
                Ok(answer) => return Some(answer),
                Err(error) if error.code() == Some("out") => return None,
                Err(error) => assert_ne!(error.code(), Some("internal"), "{error}"),
            }
            self.failures.set(self.failures.get() + 1);
            sleep(Duration::from_millis(200)).await;
        }
    }

    async fn look(&self, shop: &Channel, id: u32) -> Contents {
        loop {
            let began = self.tick();
            if let Ok(contents) = shop.query::<Contents>("look", ()).await {
                self.add(id, began, Call::Look(contents.clone()));
                return contents;
            }
            sleep(Duration::from_millis(200)).await;
        }
    }

    fn add(&self, id: u32, call_time: i64, op: Call) {
        let (client_id, return_time) = (Some(id), self.tick());
        let operation = Operation { client_id, call_time, return_time, op, metadata: None };
        self.history.borrow_mut().push(operation);
    }

    fn tick(&self) -> i64 {
        self.clock.set(self.clock.get() + 10);
        self.clock.get()
    }
}
