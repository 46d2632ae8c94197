"""Scenarios that need several load generators, or several clusters: crowds, a killed node, a deploy, and overload."""

import contextlib
import json
import math
import pathlib
import subprocess
import time
from collections.abc import Callable, Iterator

import metrics
from systems import BUILT, Server

# Starts so many nodes of the system that is measured.
Serve = Callable[[int], Server]
Result = dict[str, float]

MEMBERS = 6
# A process may not open many more files.
ROOMS_EACH = 2_500
# Nodes are idle if each uses less than this share of a core. Heartbeats of clients go on.
IDLE_LOAD = 0.05
# A node asks a client to confirm every 6 s. So a measurement begins between two such times, and covers two.
WARM_SECONDS, SECONDS = 9, 12
# Clients send for so long during a deploy. The join and the drain must end within that time.
DEPLOY_SECONDS = 60
STEADY = [f"--warm-up={WARM_SECONDS}", f"--seconds={SECONDS}"]


class Crowd:
    """Clients in small rooms, spread over all nodes, in as many processes as they need."""

    def __init__(self, server: Server, clients: int, load_cpus: str, members: int = MEMBERS, first_room: int = 0) -> None:
        command = [*load(server, load_cpus), "driven", f"--members={members}"]
        rooms = clients // members
        each = math.ceil(rooms / math.ceil(rooms / ROOMS_EACH))
        self.processes = [
            subprocess.Popen(
                [*command, f"--first={first_room + first}", f"--rooms={min(each, rooms - first)}"],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
            )
            for first in range(0, rooms, each)
        ]

    def do(self, command: str) -> dict[str, float]:
        self.begin(command)
        return self.end()[0]

    def begin(self, command: str) -> None:
        for process in self.processes:
            print(command, file=process.stdin, flush=True)

    def begin_sending(self, skipped_nodes: int, *phases: tuple[float, float]) -> None:
        """Starts to send. Each phase has its messages a second, and its seconds."""
        shares = " ".join(f"{rate / len(self.processes)}:{seconds}" for rate, seconds in phases)
        self.begin(f"send {skipped_nodes} {shares}")

    def end(self) -> tuple[dict[str, float], list[float]]:
        """Waits for the command. Returns its counts, and the longest latency of each second."""
        lines = [process.stdout.readline() if process.stdout else "" for process in self.processes]
        if not all(lines):
            raise RuntimeError("a load generator has failed")
        answers = [json.loads(line) for line in lines]
        slowest = [answer.pop("slowest_ms") for answer in answers]
        seconds = range(max(map(len, slowest)))
        counts = {key: sum(answer[key] for answer in answers) for key in answers[0]}
        return counts, [max(times[second] for times in slowest if second < len(times)) for second in seconds]

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()


def load(server: Server, cpus: str) -> list[str]:
    """Returns the command of the load generator, without its scenario."""
    return ["taskset", "-c", cpus] * bool(cpus) + [str(BUILT / "load"), *target(server)]


def run_load(server: Server, cpus: str, *scenario: str) -> Result:
    command = [*load(server, cpus), *scenario, *STEADY]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, timeout=300, check=False).stdout)


def target(server: Server) -> list[str]:
    """Returns the options that describe a server to its clients."""
    options = ["--protocol", server.system.protocol]
    options += [f"--at=127.0.0.1:{port}" for port in server.ports]
    options += [f"--pid={pid}" for pid in server.pids]
    if server.signing_key:
        options.append(f"--signing-key={server.signing_key}")
    return options


@contextlib.contextmanager
def joined(
    serve: Serve, nodes: int, clients: int, load_cpus: str, members: int = MEMBERS,
) -> Iterator[tuple[Server, Crowd, metrics.Watch]]:
    with contextlib.ExitStack() as stack:
        server = serve(nodes)
        stack.callback(server.stop)
        watch = stack.enter_context(metrics.watching(server))
        crowd = Crowd(server, clients, load_cpus, members)
        stack.callback(crowd.stop)
        crowd.do("join")
        time.sleep(2)  # Until all nodes know all clients.
        yield server, crowd, watch


def cpu_seconds(server: Server) -> float:
    stats = (stat for pid in server.pids for stat in pathlib.Path(f"/proc/{pid}/task").glob("*/schedstat"))
    nanoseconds = 0
    for stat in stats:
        with contextlib.suppress(OSError):  # The thread has ended.
            nanoseconds += int(stat.read_text().split()[0])
    return nanoseconds / 1e9


def peak_mib(server: Server) -> float:
    lines = (line for pid in server.pids for line in pathlib.Path(f"/proc/{pid}/status").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) / 1024


def wait_until_idle(server: Server) -> float:
    """Returns after how many seconds the first idle second began."""
    began = time.monotonic()
    while (waited := time.monotonic() - began) < 60:
        before = cpu_seconds(server)
        time.sleep(1)
        if cpu_seconds(server) - before < IDLE_LOAD * len(server.ports):
            break
    return waited


def all_speak(serve: Serve, nodes: int, clients: int, load_cpus: str) -> Result:
    with joined(serve, nodes, clients, load_cpus) as (server, crowd, watch):
        began, before = time.monotonic(), cpu_seconds(server)
        spoken = crowd.do("speak")
        took = time.monotonic() - began
        crowd.do("leave")
        left = time.monotonic() - began - took
        idle = left + wait_until_idle(server)
        return {
            "cpu_us": (cpu_seconds(server) - before) * 1e6 / max(spoken["deliveries"], 1),
            "delivered_s": took, "idle_s": idle, "lost": spoken["lost"], "unanswered": spoken["unanswered"],
            "peak_mib": peak_mib(server),
        } | watch.report()


def crowd_of(nodes: int, clients: int) -> Callable[[Serve, str], Result]:
    """All connect, speak at once, and leave. Processor time counts from the first message until the nodes are idle."""

    def measure(serve: Serve, load_cpus: str) -> Result:
        tenth = all_speak(serve, nodes, clients // 10, load_cpus)
        whole = all_speak(serve, nodes, clients, load_cpus)
        return whole | {"growth": whole["cpu_us"] / tenth["cpu_us"]}

    return measure


def killed(serve: Serve, load_cpus: str, clients: int = 36_000, rate: int = 1_000) -> Result:
    """Unless they resend, the clients of the killed node only read: nobody could tell which messages it had accepted."""
    with joined(serve, 3, clients, load_cpus) as (server, crowd, watch):
        crowd.begin_sending(0 if server.system.protocol == "call" else 1, (rate, 20))
        time.sleep(5)
        server.processes[-3].kill()
        counts, slowest = crowd.end()
        return counts | {"max_ms": max(slowest)} | watch.report(true_departures=2)


def deploy(serve: Serve, load_cpus: str, clients: int = 30_000, rate: int = 200) -> Result:
    """A fourth node joins, and then the first one drains. Its clients continue on the second and the third."""
    with joined(serve, 3, clients, load_cpus) as (server, crowd, watch):
        result = {"connected_hold_ms": watch.report()["hold_ms"]}
        crowd.begin_sending(0, (rate, DEPLOY_SECONDS))
        began = time.monotonic()
        server.add_node()
        new = server.ports[-1]
        while not metrics.read(server, new, "ready") or metrics.read(server, new, "sessions_known") < clients:
            if time.monotonic() - began > DEPLOY_SECONDS:
                raise RuntimeError("the new node has not joined")
            time.sleep(0.25)
        result["joined_s"] = time.monotonic() - began
        time.sleep(2)  # Until the metrics have the last holds of the join.
        result["joined_hold_ms"] = watch.report()["hold_ms"]
        draining = time.monotonic()
        metrics.drain(server, server.ports[0])
        server.processes[0].wait(began + DEPLOY_SECONDS - draining)
        result["drained_s"] = time.monotonic() - draining
        counts, slowest = crowd.end()
        return result | counts | {"max_ms": max(slowest)} | watch.report(true_departures=3)


def cursors(serve: Serve, load_cpus: str, clients: int = 1_000, rate: int = 200) -> Result:
    """The members of one room point in turn."""
    server = serve(1)
    try:
        with metrics.watching(server) as watch:
            result = run_load(server, load_cpus, "rooms", "--rooms=1", f"--members={clients}", f"--rate={rate}")
            return result | {"cpu_us": result["cpu_us"] / clients} | watch.report()
    finally:
        server.stop()


def overload(serve: Serve, load_cpus: str) -> Result:
    """Finds out what the cluster carries, offers three times that for a minute, and then 1,000 messages a second."""
    with joined(serve, 3, 3_000, load_cpus) as (server, crowd, watch):
        began = time.monotonic()
        crowd.begin_sending(0, (1_000_000, 5))
        capacity = crowd.end()[0]["messages"] / (time.monotonic() - began)
        wait_until_idle(server)
        crowd.begin_sending(0, (1_000, 5), (3 * capacity, 60), (1_000, 15))
        counts, slowest = crowd.end()
        normal = max(100, 2 * max(slowest[:4]))
        slow = [second + 1 for second, latency in enumerate(slowest[65:]) if latency > normal]
        return counts | {
            "per_second": (counts["messages"] - 20_000) / 60, "offered": 3 * capacity, "normal_s": max(slow, default=0),
            "peak_mib": peak_mib(server),
        } | watch.report()


def at_random(serve: Serve, nodes: int, load_cpus: str, *scenario: str) -> Result:
    """Runs a scenario of the load generator on new nodes, and gives each client a random one."""
    server = serve(nodes)
    try:
        return run_load(server, load_cpus, *scenario, "--random")
    finally:
        server.stop()


def spread(serve: Serve, load_cpus: str) -> Result:
    """The same small rooms on one node, and on four."""
    one = at_random(serve, 1, load_cpus, "rooms", "--rate=2000")
    four = at_random(serve, 4, load_cpus, "rooms", "--rate=2000")
    return four | {"each": four["server_load"] / 4 / one["server_load"], "alone_cpu_us": one["cpu_us"]}


def capacity(serve: Serve, load_cpus: str) -> Result:
    """Saturated nodes. They share one core, so the gain is what they would carry if each had its own."""
    result: Result = {}
    for nodes in (1, 2, 4, 8):
        measured = at_random(serve, nodes, load_cpus, "saturate")
        result[f"cpu_us_{nodes}"] = measured["cpu_us"]
        result[f"server_load_{nodes}"] = measured["server_load"]
        result[f"gain_{nodes}"] = nodes * result["cpu_us_1"] / measured["cpu_us"]
    return result


def further(serve: Serve, load_cpus: str) -> Result:
    """What 2,000 further messages a second add to the load of four nodes. That leaves out their fixed costs."""
    low = at_random(serve, 4, load_cpus, "rooms", "--rate=2000")
    high = at_random(serve, 4, load_cpus, "rooms", "--rate=4000")
    added = (high["server_load"] - low["server_load"]) / (high["per_second"] - low["per_second"])
    return high | {"further_us": added * 1e6}


def locked_seconds(server: Server) -> float:
    """Returns how long the first node has held the core's lock."""
    return metrics.read(server, server.ports[0], "lock_held_seconds_total")


def locked(serve: Serve, load_cpus: str) -> Result:
    """Measures once the node forgets as many messages as it gets."""
    with joined(serve, 1, 1_000, load_cpus, members=2) as (server, crowd, watch):
        watch.stopped.set()  # A sample takes the lock.
        crowd.do("send 0 8000:15")
        held, used = locked_seconds(server), cpu_seconds(server)
        millions = crowd.do(f"send 0 8000:{SECONDS}")["messages"] / 1e6
        return {
            "locked_us": (locked_seconds(server) - held) / millions, "cpu_us": (cpu_seconds(server) - used) / millions,
            "per_second": millions * 1e6 / SECONDS,
        }


def ceiling(serve: Serve, load_cpus: str) -> Result:
    """What a message costs the two parts of a node that no further core helps."""
    names = {"locked_us": "lock_held_seconds_total", "thread_us": "cluster_thread_busy_seconds_total"}
    seconds = 30  # The thread reports its time only once a second.
    with joined(serve, 3, 1_000, load_cpus, members=2) as (server, crowd, watch):
        watch.stopped.set()
        crowd.do("send 0 2000:15")
        before = {key: [metrics.read(server, port, name) for port in server.ports] for key, name in names.items()}
        millions = crowd.do(f"send 0 2000:{seconds}")["messages"] / 1e6
        result: Result = {"per_second": millions * 1e6 / seconds}
        for key, name in names.items():
            used = (metrics.read(server, port, name) - earlier for port, earlier in zip(server.ports, before[key]))
            result[key] = max(used) / millions
        return result
