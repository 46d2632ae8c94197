//! What the users do, and what happens to the nodes meanwhile.

use std::{collections::BTreeMap, time::Duration};

use exosphere::{
    client::{Channel, Client, ListenError, LiveState},
    sim::Cluster,
};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::{
    app::{self, ADDED, COUNTED, CREATED, HISTORY, Keeps, ROOMS, UNDECIDABLE, USERS},
    rules::Site,
};
use crate::{dice::Dice, lines::Uplink, spawn};

const SECOND: Duration = Duration::from_secs(1);

struct Story {
    devices: Vec<Device>,
    site: Site,
    dice: Dice,
    calls: TaskTracker,
    call_count: u32,
    cluster: Cluster,
}

struct Device {
    uplink: Uplink,
    rooms: BTreeMap<&'static str, Channel>,
    states: BTreeMap<&'static str, LiveState<u64>>,
}

pub(super) fn run(seed: u64, mut dice: Dice) -> Site {
    let site = Site::new(Dice::new(dice.below(u64::MAX)));
    let cluster = Cluster::builder(seed).stores(true).mount(app::app(&site)).start().unwrap();
    let start = |number| cluster.run(Device::start(&cluster, &site, number, dice.happens(250)));
    let devices = (0..USERS.len()).map(start).collect();
    let mut story =
        Story { devices, site, dice, calls: TaskTracker::new(), call_count: 0, cluster };
    story.calls.close();
    story.cluster.run_for(2 * SECOND);
    for _ in 0..3 {
        story.site.lock().are_all_present = true;
        story.make_calls(8);
        let node = story.dice.below(3) as usize;
        match story.dice.below(3) {
            0 => story.partition(node),
            _ => story.restart(node),
        }
        story.settle();
    }
    story.check_states();
    story.check_latecomer();
    story.site
}

impl Story {
    fn make_calls(&mut self, count: usize) {
        for _ in 0..count {
            let device = self.dice.below(USERS.len() as u64) as usize;
            let room = self.dice.pick(&ROOMS);
            let mut handlers = vec!["create", "notify", "import_once", "vote"];
            if room == UNDECIDABLE {
                handlers.extend(["import", "import", "stamp"]);
            }
            if self.site.lock().rooms[room].has_state {
                handlers.push("add");
            }
            let handler = self.dice.pick(&handlers);
            self.call(device, room, handler);
            self.cluster.run_for(self.dice.between(Duration::ZERO, SECOND / 4));
        }
    }

    fn call(&mut self, device: usize, room: &str, handler: &'static str) {
        self.call_count += 1;
        let name = format!("{handler}{}-{}", self.call_count, USERS[device]);
        self.site.lock().call(&name, room);
        let (site, room) = (self.site.clone(), self.devices[device].rooms[room].clone());
        let calling = self.calls.track_future(async move {
            match room.call_within::<()>(handler, &name, 30 * SECOND).await {
                Ok(()) => site.lock().answer(&name),
                Err(error) => site.lock().log.check(false, format!("answer: {name}: {error}")),
            }
        });
        self.cluster.run(async { spawn(calling) });
    }

    /// Kills a node, and starts it from its store.
    fn restart(&mut self, node: usize) {
        self.cluster.run(async { self.site.lock().kill(self.cluster.handle(node).node()) });
        self.bar(node, true);
        self.cluster.crash(node);
        self.make_calls(2);
        self.cluster.run_for(self.dice.between(Duration::ZERO, 2 * SECOND));
        self.cluster.restart(node);
        self.bar(node, false);
        self.cluster.run_for(3 * SECOND);
    }

    /// Cuts a node off, and lets its users move. Its links return one by one, and then a node restarts twice.
    fn partition(&mut self, node: usize) {
        let [first, last] = [(node + 1) % 3, (node + 2) % 3];
        self.step("partitions", format!("{} is cut off", self.cluster.handle(node).node()));
        self.site.lock().are_all_present = false;
        self.cluster.partition(node, first);
        self.cluster.partition(node, last);
        self.make_calls(3);
        self.bar(node, true);
        self.make_calls(3);
        self.cluster.run_for(self.dice.between(2 * SECOND, 15 * SECOND));
        self.step("healings", "its first link is back");
        self.cluster.heal();
        self.cluster.partition(node, last);
        self.cluster.run_for(self.dice.between(Duration::ZERO, 3 * SECOND));
        self.cluster.heal();
        self.bar(node, false);
        self.make_calls(6);
        self.settle();
        self.restart(last);
        self.restart(last);
        self.restart(first);
    }

    fn bar(&self, node: usize, is_barred: bool) {
        for device in &self.devices {
            device.uplink.bar(node, is_barred);
        }
    }

    fn step(&self, counted: &'static str, step: impl AsRef<str>) {
        self.cluster.run(async { self.site.lock().log.step(counted, step) });
    }

    /// Waits for all answers and events.
    fn settle(&self) {
        self.cluster.run(self.calls.wait());
        self.cluster.run_for(4 * SECOND);
        self.cluster.run(async { self.site.lock().check_kept() });
    }

    fn check_states(&self) {
        self.cluster.run(async {
            let mut record = self.site.lock();
            for (room, state) in self.devices.iter().flat_map(|device| &device.states) {
                let (copy, version) = (state.state(), record.version(room));
                record
                    .log
                    .check(copy == version, format!("state: {room} is {copy}, not {version}"));
            }
        });
    }

    /// Lets private events follow the public ones, until the nodes have dropped all that they may.
    fn check_latecomer(&mut self) {
        let texts = |room| (0..HISTORY).map(move |number| format!("last {number} in {room}"));
        for room in ROOMS {
            self.cluster.run(async {
                let node = self.cluster.handle(0);
                for text in texts(room) {
                    self.site.lock().emit(room, &USERS, &text, node.node());
                    node.topic(room).unwrap().emit(CREATED, (text, 0)).await.unwrap();
                }
            });
            self.call(0, room, "vote");
        }
        self.settle();
        self.cluster.run_for(10 * SECOND);
        let node = self.dice.below(3) as usize;
        self.step("latecomers", format!("a latecomer comes to node {node}"));
        self.cluster.run(async {
            let client = self.cluster.connect(node, "/live").header("user", "ana").await.unwrap();
            for room in ROOMS {
                let keeps = self.site.lock().rooms[room].keeps;
                let (asked, expected) = match keeps {
                    Keeps::Nothing => continue,
                    Keeps::History => (HISTORY, HISTORY),
                    Keeps::LastValue => (0, 1),
                };
                let mut created = client.subscribe(room).history(asked).await.unwrap().on(CREATED);
                let mut heard = Vec::new();
                while let Ok(Ok(event)) = timeout(SECOND, created.next()).await {
                    heard.push(event.data.0);
                }
                let holds = texts(room).skip(HISTORY - expected).eq(heard.clone());
                self.site.lock().log.check(holds, format!("latecomer: {keeps:?} is {heard:?}"));
            }
        });
    }
}

impl Device {
    async fn start(cluster: &Cluster, site: &Site, number: usize, polls: bool) -> Self {
        let user = USERS[number];
        let uplink = Uplink::new(cluster.entrance(), Duration::from_millis(2), false);
        let urls = (0..3).map(|node| format!("ws://127.0.0.1:{}/live", 1 + (number + node) % 3));
        let dialer = uplink.clone();
        let dial = move |port: u16| dialer.connect(usize::from(port) - 1);
        let builder = Client::builder(urls).header("user", user).dial_with(dial);
        let mut client = if polls { builder.long_polling_only() } else { builder }.await.unwrap();
        let mut device = Self { uplink, rooms: BTreeMap::new(), states: BTreeMap::new() };
        listen(site, user, "@me", &client.subscribe("@me").await.unwrap());
        let rooms = site.lock().rooms.clone();
        for (name, features) in rooms {
            let room = client.subscribe(name).await.unwrap();
            listen(site, user, name, &room);
            if features.has_presence {
                let (site, mut presence) = (site.clone(), room.on_presence());
                spawn(async move {
                    while let Ok(heard) = presence.next().await {
                        site.lock().see_presence(user, name, heard.data.count);
                    }
                });
            }
            if features.has_state {
                let state = client.shared_state(name).reduce(ADDED, |sum, added| *sum += added);
                device.states.insert(name, state.await.unwrap());
            }
            device.rooms.insert(name, room);
        }
        spawn(async move { while client.next().await.is_some() {} });
        device
    }
}

fn listen(site: &Site, user: &'static str, name: &'static str, channel: &Channel) {
    for event in [CREATED, COUNTED] {
        let (site, mut listener) = (site.clone(), channel.on(event));
        spawn(async move {
            loop {
                match listener.next().await {
                    Ok(heard) => site.lock().hear(user, &heard.data.0),
                    Err(ListenError::Gap) => site.lock().gap(user, name),
                    Err(_) => return,
                }
            }
        });
    }
}
