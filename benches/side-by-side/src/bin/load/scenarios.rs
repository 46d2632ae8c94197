//! What clients do in each scenario, and what is measured meanwhile.

use std::{
    cell::Cell,
    hash::{BuildHasher, RandomState},
    io,
    time::Duration,
};

use serde_json::{Value, json};

use crate::{
    Scenario, Target,
    crowd::{Crowd, Received, TIMEOUT},
    driven,
    meter::{self, Cost, Meter, Segments, now},
};

/// After joining, clients wait so long until they are surely known on all nodes.
const SETTLE: Duration = Duration::from_millis(500);

/// Clients that join before memory is measured for the first time, so that the server has what it needs once.
const WARM_UP_CLIENTS: usize = 100;

/// Runs a scenario, and returns what it measured as a JSON object.
pub(crate) fn run(target: &Target, scenario: &Scenario) -> io::Result<Value> {
    let duration = Duration::from_secs_f64;
    match *scenario {
        Scenario::Idle { clients, rest } => idle(target, clients, duration(rest)),
        Scenario::Fanout { clients, burst, seconds } => {
            fanout(target, clients, burst, duration(seconds))
        }
        Scenario::Rooms { rooms, members, rate, seconds } => {
            small_rooms(target, rooms, members, rate, duration(seconds))
        }
        Scenario::Saturate { rooms, seconds } => saturate(target, rooms, duration(seconds)),
        Scenario::Pair { rate, seconds } => pair(target, rate, duration(seconds)),
        Scenario::Connect { clients } => connect(target, clients),
        Scenario::Comeback { clients, missed, away } => {
            comeback(target, clients, missed, duration(away))
        }
        Scenario::Driven { first, rooms, members } => driven::run(target, first, rooms, members),
    }
}

fn idle(target: &Target, clients: usize, rest: Duration) -> io::Result<Value> {
    let mut crowd = Crowd::new(target)?;
    let grow = |crowd: &mut Crowd, from: usize, to: usize, rest: Duration| -> io::Result<()> {
        for number in from..to {
            crowd.add(target.at[number % target.at.len()], format!("idle{}", number / 2));
        }
        crowd.join(|_| {})?;
        pass(crowd, SETTLE, |_| {})?;
        for number in from..to {
            crowd.send(number, 0, 1, now())?;
            if number % 50 == 0 {
                crowd.turn(Duration::ZERO, &mut |_| {})?;
            }
        }
        pass(crowd, rest, |_| {})
    };
    grow(&mut crowd, 0, WARM_UP_CLIENTS, 2 * SETTLE)?;
    let before = meter::memory_bytes(&target.pids);
    grow(&mut crowd, WARM_UP_CLIENTS, WARM_UP_CLIENTS + clients, rest)?;
    let grown = meter::memory_bytes(&target.pids).saturating_sub(before);
    let meter = Meter::start(&target.pids);
    pass(&mut crowd, Duration::from_secs(2), |_| {})?;
    let (cost, lost) = (meter.stop(), crowd.lost);
    crowd.leave()?;
    Ok(json!({
        "kib_each": grown as f64 / 1024.0 / clients as f64,
        "empty_mib": before as f64 / f64::from(1 << 20),
        "server_load": share(cost.cpu, cost.wall),
        "lost": lost,
    }))
}

fn fanout(target: &Target, clients: usize, burst: usize, duration: Duration) -> io::Result<Value> {
    let mut crowd = Crowd::new(target)?;
    for number in 0..clients {
        crowd.add(target.at[number % target.at.len()], "all".to_owned());
    }
    crowd.join(|_| {})?;
    pass(&mut crowd, SETTLE, |_| {})?;
    let mut number = 0;
    // Sends until `end`. Returns how many messages were delivered, and how long each burst took.
    let mut send_until = |crowd: &mut Crowd, end: Duration| -> io::Result<(u64, Vec<Duration>)> {
        let (mut deliveries, mut times) = (0, Vec::new());
        while now() < end {
            let (sent, missing) = (now(), Cell::new(clients * burst));
            crowd.send(0, number, burst, sent)?;
            let count = |message: Received| {
                if message.number >= number {
                    missing.set(missing.get().saturating_sub(1));
                }
            };
            wait_until(crowd, count, || missing.get() == 0)?;
            times.push(now() - sent);
            number += burst as u64;
            deliveries += (clients * burst) as u64;
        }
        Ok((deliveries, times))
    };
    send_until(&mut crowd, now() + Duration::from_secs_f64(target.warm_up))?;
    let before = crowd.segments()?;
    let meter = Meter::start(&target.pids);
    let (deliveries, times) = send_until(&mut crowd, now() + duration)?;
    let (cost, lost) = (meter.stop(), crowd.lost);
    let calls = writes_and_reads(before, crowd.segments()?, deliveries);
    crowd.leave()?;
    Ok(merged([per_message(cost, deliveries), calls, latencies(times), json!({ "lost": lost })]))
}

fn small_rooms(
    target: &Target,
    rooms: usize,
    members: usize,
    rate: f64,
    duration: Duration,
) -> io::Result<Value> {
    let mut crowd = join_rooms(target, rooms, members)?;
    // The first member of each room, then the second, and so on.
    let in_turn = |member: usize| (0..rooms).map(move |room| room * members + member);
    let senders: Vec<_> = (0..members).flat_map(in_turn).collect();
    Pace { rate, duration, readers: members as u64 }.send(&mut crowd, target, &senders, |_| true)
}

/// Each room has one message under way. Its first member sends the even numbers, and its second the odd ones.
fn saturate(target: &Target, rooms: usize, duration: Duration) -> io::Result<Value> {
    let mut crowd = join_rooms(target, rooms, 2)?;
    let mut turns: Vec<_> = (0..rooms).map(|room| (2 * room, 0)).collect();
    // Sends until `end`. Returns the latency of each message.
    let mut send_until = |crowd: &mut Crowd, end: Duration| -> io::Result<Vec<Duration>> {
        let mut times = Vec::new();
        while now() < end {
            for (client, number) in turns.drain(..) {
                crowd.send(client, number, 1, now())?;
            }
            crowd.turn(Duration::from_millis(20), &mut |Received { client, number, sent }| {
                if number % 2 != client as u64 % 2 {
                    times.push(now().saturating_sub(sent));
                    turns.push((client, number + 1));
                }
            })?;
        }
        Ok(times)
    };
    send_until(&mut crowd, now() + Duration::from_secs_f64(target.warm_up))?;
    let meter = Meter::start(&target.pids);
    let times = send_until(&mut crowd, now() + duration)?;
    let (cost, lost) = (meter.stop(), crowd.lost);
    crowd.leave()?;
    Ok(merged([per_message(cost, times.len() as u64), latencies(times), json!({ "lost": lost })]))
}

/// Returns clients that have joined their rooms. The members of a room have consecutive numbers.
fn join_rooms(target: &Target, rooms: usize, members: usize) -> io::Result<Crowd> {
    let mut crowd = Crowd::new(target)?;
    let dice = RandomState::new();
    for number in 0..rooms * members {
        let place = if target.random { dice.hash_one(number) as usize } else { number };
        crowd.add(target.at[place % target.at.len()], format!("room{}", number / members));
    }
    crowd.join(|_| {})?;
    pass(&mut crowd, SETTLE, |_| {})?;
    Ok(crowd)
}

fn pair(target: &Target, rate: f64, duration: Duration) -> io::Result<Value> {
    let mut crowd = Crowd::new(target)?;
    let sender = crowd.add(target.at[0], "pair".to_owned());
    let reader = crowd.add(target.at[target.at.len() - 1], "pair".to_owned());
    crowd.join(|_| {})?;
    pass(&mut crowd, 2 * SETTLE, |_| {})?;
    let is_reader = |message: &Received| message.client == reader;
    Pace { rate, duration, readers: 1 }.send(&mut crowd, target, &[sender], is_reader)
}

fn connect(target: &Target, clients: usize) -> io::Result<Value> {
    let mut crowd = Crowd::new(target)?;
    for number in 0..clients {
        crowd.add(target.at[number % target.at.len()], format!("new{}", number / 2));
    }
    let meter = Meter::start(&target.pids);
    crowd.join(|_| {})?;
    let cost = meter.stop();
    crowd.leave()?;
    Ok(per_message(cost, clients as u64))
}

fn comeback(target: &Target, clients: usize, missed: u64, away: Duration) -> io::Result<Value> {
    let (mut crowd, mut sender) = (Crowd::new(target)?, Crowd::new(target)?);
    for _ in 0..clients {
        crowd.add(target.at[0], "back".to_owned());
    }
    sender.add(target.at[0], "back".to_owned());
    crowd.join(|_| {})?;
    sender.join(|_| {})?;
    pass(&mut crowd, SETTLE, |_| {})?;
    let received = Cell::new(0);
    sender.send(0, 0, 1, now())?;
    wait_until(&mut crowd, |_| received.set(received.get() + 1), || received.get() >= clients)?;
    pass(&mut crowd, 2 * SETTLE, |_| {})?; // Some servers ask clients what they have.
    crowd.cut();
    pass(&mut sender, away / 2, |_| {})?;
    sender.send(0, 1, missed as usize, now())?;
    pass(&mut sender, away / 2, |_| {})?;

    let (started, meter) = (now(), Meter::start(&target.pids));
    // Each client has one bit for each message that it has received.
    let mut has = vec![0_u64; clients];
    let (mut times, mut repeated) = (Vec::new(), 0);
    let mut receive = |message: Received| {
        let bit = match message.number {
            0 => 0,
            number if number > missed => return,
            number => 1 << (number - 1),
        };
        let has = &mut has[message.client];
        if bit == 0 || *has & bit != 0 {
            repeated += 1;
            return;
        }
        *has |= bit;
        if u64::from(has.count_ones()) == missed {
            times.push(now() - started);
        }
    };
    crowd.join(&mut receive)?;
    pass(&mut crowd, Duration::from_secs(3), &mut receive)?;
    let cost = meter.stop();
    crowd.leave()?;
    sender.leave()?;
    let complete = times.len() as f64 / clients as f64;
    let more = json!({ "complete": complete, "repeated": repeated });
    Ok(merged([per_message(cost, clients as u64), latencies(times), more]))
}

/// Messages at a constant rate.
#[derive(Clone, Copy, Debug)]
struct Pace {
    /// Messages per second.
    rate: f64,
    duration: Duration,
    /// How many deliveries of each message count.
    readers: u64,
}

impl Pace {
    /// Lets `senders` send in turn. Returns the cost of a message, and the latency of each delivery that
    /// `counts`. Latencies begin when a message is due, even if the clients are too busy to send it.
    fn send(
        self,
        crowd: &mut Crowd,
        target: &Target,
        senders: &[usize],
        counts: impl Fn(&Received) -> bool,
    ) -> io::Result<Value> {
        let step = Duration::from_secs_f64(1.0 / self.rate);
        let warm_up = (self.rate * target.warm_up).ceil() as u64;
        let count = (self.duration.as_secs_f64() * self.rate) as u64;
        let (started, mut meter, mut times) = (now() + step, None, Vec::new());
        let deliveries = Cell::new(0);
        let mut receive = |message: Received| {
            deliveries.set(deliveries.get() + u64::from(counts(&message)));
            if message.number >= warm_up && counts(&message) {
                times.push(now().saturating_sub(message.sent));
            }
        };
        for number in 0..warm_up + count {
            let due = started + step.mul_f64(number as f64);
            while let Some(left) = due.checked_sub(now()).filter(|left| !left.is_zero()) {
                crowd.turn(left, &mut receive)?;
            }
            if number == warm_up {
                deliveries.set(0);
                crowd.acknowledgements = Some(Vec::new());
                meter = Some((crowd.segments()?, Meter::start(&target.pids)));
            }
            crowd.send(senders[number as usize % senders.len()], number, 1, due)?;
        }
        pass(crowd, step.max(Duration::from_millis(20)), &mut receive)?;
        let (before, meter) = meter.ok_or_else(|| io::Error::other("no message was sent"))?;
        // A server that falls behind has not paid for all that was sent.
        let (cost, delivered) = (meter.stop(), deliveries.get() / self.readers);
        let calls = writes_and_reads(before, crowd.segments()?, delivered);
        pass(crowd, SETTLE, &mut receive)?; // Late messages count as received.
        let received = times.len() as f64 / (count * self.readers) as f64;
        let acknowledged = latencies(crowd.acknowledgements.take().unwrap_or_default());
        let more = json!({
            "received": received,
            "lost": crowd.lost,
            "ack_p50_ms": acknowledged["p50_ms"],
            "ack_p99_ms": acknowledged["p99_ms"],
        });
        crowd.leave()?;
        Ok(merged([per_message(cost, delivered), calls, latencies(times), more]))
    }
}

/// Handles sockets until `is_done`, or fails.
fn wait_until(
    crowd: &mut Crowd,
    mut received: impl FnMut(Received),
    is_done: impl Fn() -> bool,
) -> io::Result<()> {
    let started = now();
    while !is_done() {
        crowd.turn(Duration::from_millis(100), &mut received)?;
        if now() - started > TIMEOUT {
            return Err(io::Error::other("messages are missing"));
        }
    }
    Ok(())
}

/// Handles sockets for some time.
fn pass(
    crowd: &mut Crowd,
    duration: Duration,
    mut received: impl FnMut(Received),
) -> io::Result<()> {
    let end = now() + duration;
    while let Some(left) = end.checked_sub(now()).filter(|left| !left.is_zero()) {
        crowd.turn(left, &mut received)?;
    }
    Ok(())
}

/// Returns the cost of each of `count` messages, deliveries or clients.
fn per_message(cost: Cost, count: u64) -> Value {
    let each = |total: f64| total / (count as f64).max(1.0);
    json!({
        "per_second": count as f64 / cost.wall.as_secs_f64(),
        "per_cpu_second": count as f64 / cost.cpu.as_secs_f64().max(1e-9),
        "cpu_us": each(cost.cpu.as_secs_f64() * 1e6),
        "instructions": each(cost.instructions as f64),
        "switches": each(cost.switches as f64),
        "datagrams": each(cost.datagrams as f64),
        "server_load": share(cost.cpu, cost.wall),
        "clients_load": share(cost.clients, cost.wall),
    })
}

/// Returns the server's writes to clients, and the most reads with data that it can have made, for each of `count`.
fn writes_and_reads(before: Segments, after: Segments, count: u64) -> Value {
    let each = |from: u64, to: u64| to.saturating_sub(from) as f64 / (count as f64).max(1.0);
    json!({ "writes": each(before.received, after.received), "reads": each(before.sent, after.sent) })
}

fn share(part: Duration, whole: Duration) -> f64 {
    part.as_secs_f64() / whole.as_secs_f64()
}

/// Returns percentiles in milliseconds. They are null if there is no latency at all.
fn latencies(mut times: Vec<Duration>) -> Value {
    times.sort();
    let at = |permille: usize| {
        let at = times.len().saturating_sub(1) * permille / 1_000;
        times.get(at).map(|time| time.as_secs_f64() * 1e3)
    };
    json!({ "p50_ms": at(500), "p99_ms": at(990), "max_ms": at(1_000) })
}

fn merged(objects: impl IntoIterator<Item = Value>) -> Value {
    let fields = |object| match object {
        Value::Object(fields) => fields,
        _ => serde_json::Map::new(),
    };
    Value::Object(objects.into_iter().flat_map(fields).collect())
}
