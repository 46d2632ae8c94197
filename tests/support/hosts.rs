//! A private network for a test: hosts on two switches, each host in a network namespace of its own.
//!
//! The test itself runs in a namespace with the switches, so nothing touches the machine's own networks.
//! Everything is removed when the test ends, even if it crashes: the namespaces have no names, and the
//! processes that hold them end when their standard input closes.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Write as _},
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    os::fd::AsFd as _,
    process::{Child, Command, Stdio},
};

use super::{Chat, Place};

/// The requirements for the machine.
const NEEDS: &str =
    "hosts need network namespaces: Linux, root, and `unshare`, `nsenter`, `ip` and `tc`";

/// A hardware address that no machine has. Frames to it are lost.
const NOWHERE: &str = "02:00:00:00:00:00";

/// The last byte of the address of the test, which runs next to the switches.
const HOME: u8 = 254;

/// One of the two switches.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Switch {
    First,
    Second,
}

impl Switch {
    const fn name(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Second => "second",
        }
    }
}

/// A network namespace. It exists until this is dropped.
struct Namespace(Child);

impl Namespace {
    fn new() -> Option<Self> {
        let ready = "mount --make-rprivate / && ip link set lo up && echo here && exec cat";
        let mut holder = Command::new("unshare");
        holder.args(["--net", "--mount", "--", "sh", "-c", ready]);
        holder.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = holder.spawn().ok()?;
        let mut said = String::new();
        BufReader::new(child.stdout.take()?).read_line(&mut said).ok()?;
        let namespace = Self(child);
        (said == "here\n").then_some(namespace)
    }

    fn file(&self, kind: &str) -> String {
        format!("/proc/{}/ns/{kind}", self.0.id())
    }

    /// Returns the command prefix that runs a program in this namespace.
    fn launcher(&self) -> Vec<String> {
        let file =
            |kind| format!("--{}={}", if kind == "mnt" { "mount" } else { kind }, self.file(kind));
        vec!["nsenter".to_owned(), file("net"), file("mnt"), "--".to_owned()]
    }

    fn run(&self, command: &str) {
        let launcher = self.launcher();
        let words = launcher[1..].iter().map(String::as_str).chain(command.split(' '));
        let output = Command::new(&launcher[0]).args(words).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command}: {said}");
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait(); // It ends when its standard input closes.
    }
}

/// A network of hosts on two switches. At the beginning all hosts are on the first switch.
pub(crate) struct Hosts {
    home: Namespace,
    hosts: Vec<Namespace>,
}

impl Hosts {
    /// Creates the network, and moves this thread into it.
    pub(crate) fn enter(hosts: usize) -> Self {
        let namespaces = (0..=hosts).map(|_| Namespace::new()).collect::<Option<Vec<_>>>();
        let mut hosts = namespaces.expect(NEEDS);
        let home = hosts.pop().expect("there is one more namespace than hosts");
        for switch in [Switch::First, Switch::Second] {
            home.run(&format!("ip link add {} type bridge forward_delay 0", switch.name()));
            home.run(&format!("ip link set {} up", switch.name()));
        }
        home.run(&format!("ip address add 10.57.2.{HOME}/24 dev first"));
        let network = Self { home, hosts };
        for host in 0..network.hosts.len() {
            network.plug(host);
        }
        let file = File::open(network.home.file("net")).unwrap();
        let kind = rustix::thread::LinkNameSpaceType::Network;
        rustix::thread::move_into_link_name_space(file.as_fd(), Some(kind)).unwrap();
        network
    }

    /// Connects a host to the first switch.
    fn plug(&self, host: usize) {
        let (pid, ip) = (self.hosts[host].0.id(), Self::ip(host));
        self.home.run(&format!("ip link add port{host} type veth peer name cable netns {pid}"));
        self.home.run(&format!("ip link set port{host} master first up"));
        self.hosts[host].run(&format!("ip address add {ip}/24 dev cable"));
        self.hosts[host].run("ip link set cable up");
    }

    /// Returns the address of a host.
    pub(crate) fn ip(host: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 57, 2, 1 + u8::try_from(host).unwrap())
    }

    /// Moves a host's cable to this switch.
    pub(crate) fn move_to(&self, host: usize, switch: Switch) {
        self.home.run(&format!("ip link set port{host} master {}", switch.name()));
    }

    /// Takes a host's address away.
    pub(crate) fn drop_address(&self, host: usize) {
        self.hosts[host].run("ip -4 address flush dev cable");
    }

    /// Gives a host the address that belongs to the number `like`.
    pub(crate) fn add_address(&self, host: usize, like: usize) {
        self.hosts[host].run(&format!("ip address add {}/24 dev cable", Self::ip(like)));
    }

    /// Gives a host a bridge for containers, which has the same address on all hosts.
    pub(crate) fn add_bridge(&self, host: usize) {
        self.hosts[host].run("ip link add docker0 type veth peer name container");
        self.hosts[host].run("ip address add 172.17.0.1/16 dev docker0");
        self.hosts[host].run("ip link set docker0 up");
        self.hosts[host].run("ip link set container up");
    }

    /// Drops everything that `from` sends to `to`.
    pub(crate) fn silence(&self, from: usize, to: usize) {
        let ip = Self::ip(to);
        self.hosts[from]
            .run(&format!("ip neighbour replace {ip} dev cable lladdr {NOWHERE} nud permanent"));
    }

    /// Ends the effect of [`silence`](Self::silence).
    pub(crate) fn hear_again(&self, from: usize, to: usize) {
        self.hosts[from].run(&format!("ip neighbour delete {} dev cable", Self::ip(to)));
    }

    /// Lets no socket of a host join a multicast group.
    pub(crate) fn forbid_multicast(&self, host: usize) {
        self.within(host, || std::fs::write("/proc/sys/net/ipv4/igmp_max_memberships", "0"))
            .unwrap();
    }

    /// Limits how many kilobits a host can send per second.
    pub(crate) fn slow_down(&self, host: usize, kilobits: u32) {
        let limit = format!("rate {kilobits}kbit burst 16kbit latency 300ms");
        self.hosts[host].run(&format!("tc qdisc add dev cable root tbf {limit}"));
    }

    /// Makes a name resolve to the addresses of these hosts, on all hosts.
    pub(crate) fn name(&self, place: &Place, name: &str, hosts: &[usize]) {
        let path = place.dir().join("hosts");
        let mut file = File::create(&path).unwrap();
        for &host in hosts {
            writeln!(file, "{} {name}", Self::ip(host)).unwrap();
        }
        for namespace in &self.hosts {
            namespace.run(&format!("mount --bind {} /etc/hosts", path.display()));
        }
    }

    /// Occupies a UDP port of a host, until the socket is dropped.
    pub(crate) fn occupy(&self, host: usize, port: u16) -> UdpSocket {
        self.within(host, || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))).unwrap()
    }

    /// Runs `act` on a thread in the network of a host.
    fn within<T: Send>(&self, host: usize, act: impl FnOnce() -> T + Send) -> T {
        let file = File::open(self.hosts[host].file("net")).unwrap();
        let enter_and_act = || {
            let kind = rustix::thread::LinkNameSpaceType::Network;
            rustix::thread::move_into_link_name_space(file.as_fd(), Some(kind)).unwrap();
            act()
        };
        std::thread::scope(|scope| scope.spawn(enter_and_act).join().unwrap())
    }

    /// Starts a chat on a host, and waits until it listens for clients on `port`.
    pub(crate) async fn chat(&self, host: usize, port: u16, place: &Place, more: &[&str]) -> Chat {
        self.chat_at(host, &SocketAddr::from((Self::ip(host), port)).to_string(), place, more).await
    }

    pub(crate) async fn chat_at(
        &self,
        host: usize,
        http: &str,
        place: &Place,
        more: &[&str],
    ) -> Chat {
        let (secret, launcher) = (place.secret(), self.hosts[host].launcher());
        let secret = secret.to_str().unwrap();
        let args = ["--http", http, "--cluster", place.cluster(), "--secret", secret];
        let mut chat = Chat::spawn_by(&launcher, place, &[&args, more].concat());
        chat.listening().await;
        chat
    }
}
