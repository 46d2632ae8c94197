//! Tests of how soon the client finds a node, and with how many requests.

use super::*;
use crate::client::nodes::{NodeLoad, ProbeResult};

const STEP: Duration = Duration::from_millis(20);
const SOON: Duration = Duration::from_secs(5);

/// What an address does with attempts and probes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Host {
    Ready,
    Refusing,
    Silent,
    /// Its guard takes 2.5 s.
    Busy,
    /// It answers probes, but this attempt has reached a frozen node behind it.
    Hanging,
}

/// A client that has lost its connection, and what it has asked for since.
struct Outage {
    world: World,
    /// The current attempt's address, and its beginning.
    attempt: Option<(String, Instant)>,
    attempts: usize,
    probes: usize,
}

impl Outage {
    fn new(own: usize, discovered: usize) -> Self {
        let urls: Vec<_> = (0..discovered).map(|node| format!("http://learned{node}")).collect();
        let mut world = World::new(own);
        world.dial();
        world.greet("ana", false, &urls.iter().map(String::as_str).collect::<Vec<_>>());
        world.pass_a_second();
        world.lose();
        Self { world, attempt: None, attempts: 0, probes: 0 }
    }

    /// Lets up to `time` pass. Returns whether the client is back.
    fn run(&mut self, time: Duration, host: impl Fn(&str, usize) -> Host) -> bool {
        let world = &mut self.world;
        let end = world.now + time;
        while world.now < end && !world.machine.is_live() {
            world.now += STEP;
            let now = world.now;
            world.machine.handle_timeout(now);
            if let Some(dial) = world.machine.poll_dial(now) {
                world.machine.handle_dialing(now);
                self.attempts += 1;
                self.attempt = Some((dial.address.to_string(), now));
            }
            if let Some((name, began)) =
                self.attempt.as_ref().filter(|_| world.machine.is_connected())
            {
                match host(name, self.attempts) {
                    Host::Ready if now == *began => world.greet("ana", true, &[]),
                    Host::Busy if now >= *began + SOON / 2 => world.greet("ana", true, &[]),
                    Host::Refusing => world.lose(),
                    _ => {}
                }
            }
            while let Some(address) = world.machine.nodes.poll_probe(now) {
                self.probes += 1;
                let host = host(&address.to_string(), self.attempts);
                if !matches!(host, Host::Refusing | Host::Silent) {
                    let load = if host == Host::Busy { NodeLoad::Busy } else { NodeLoad::Idle };
                    let probed = ProbeResult { address, load, began: now };
                    world.machine.handle_probed(probed, now);
                }
            }
        }
        world.machine.is_live()
    }
}

/// Method: each address refuses or is silent, by the bits of a pattern. One becomes ready, at once or much later.
#[test]
fn a_client_is_back_within_5_s_whichever_addresses_are_dead() {
    for (own, discovered) in [(1, 0), (1, 2), (3, 0), (2, 3), (1, 16)] {
        let names = (0..own).map(|node| format!("own{node}:80"));
        let names: Vec<_> =
            names.chain((0..discovered).map(|node| format!("learned{node}:80"))).collect();
        for pattern in [0, 1, 2, 0b101, 0x5555, 0xaaaa, !1, !0_u32] {
            let dead = |name: &str, _| {
                let at = names.iter().position(|other| other == name).unwrap();
                if pattern >> at & 1 == 1 { Host::Silent } else { Host::Refusing }
            };
            for ready in &names {
                for millis in [0, 700, 2_100, 9_000, 20_500, 22_000, 23_300] {
                    let mut outage = Outage::new(own, discovered);
                    outage.run(Duration::from_millis(millis), dead);
                    let host =
                        |name: &str, _| if name == ready { Host::Ready } else { dead(name, 0) };
                    assert!(
                        outage.run(SOON, host),
                        "{ready} of {names:?}, {pattern:b}, after {millis} ms"
                    );
                }
            }
        }
    }
}

#[test]
fn an_attempt_that_waits_for_a_guard_is_not_overtaken() {
    let mut outage = Outage::new(2, 2);
    assert!(outage.run(SOON, |name, _| if name == "own0:80" { Host::Busy } else { Host::Ready }));
    assert_eq!((outage.attempts, outage.probes), (1, 1));
}

#[test]
fn an_attempt_that_hangs_behind_a_balancer_is_made_again() {
    let mut outage = Outage::new(1, 0);
    let host = |_: &str, attempt| if attempt == 1 { Host::Hanging } else { Host::Ready };
    assert!(outage.run(Duration::from_secs(2), host));
}

#[test]
fn prompt_answers_lead_to_no_further_requests() {
    let mut outage = Outage::new(1, 2);
    assert!(outage.run(SOON, |name, _| if name == "own0:80" {
        Host::Refusing
    } else {
        Host::Ready
    }));
    assert_eq!((outage.attempts, outage.probes), (2, 0));

    let mut outage = Outage::new(1, 2);
    outage.run(Duration::from_secs(375), |_, _| Host::Refusing);
    let requests = outage.attempts + outage.probes;
    assert!(
        requests <= 3 * 108,
        "{requests}: each address gets one in 3.75 s, after a quick start"
    );
}

#[test]
fn a_pause_that_one_address_asks_for_delays_no_other() {
    let mut outage = Outage::new(1, 1);
    let World { machine, now } = &mut outage.world;
    *now += ReconnectBackoff::SHORTEST;
    machine.poll_dial(*now).unwrap();
    let retry_after = Duration::from_secs(60);
    machine.handle_rejected(
        Rejection { status: 503, retry_after, is_silent: false },
        &"full",
        *now,
    );
    outage.run(
        retry_after / 2,
        |name, _| if name == "own0:80" { Host::Ready } else { Host::Refusing },
    );
    assert!(outage.run(SOON, |_, _| Host::Ready));
    assert_eq!(outage.world.machine.nodes.current().to_string(), "learned0:80");
}
