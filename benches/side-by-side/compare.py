#!/usr/bin/env python3
"""Measures exosphere and its peers by turns, and prints a table for each scenario. See README.md."""

import argparse
import dataclasses
import functools
import json
import os
import pathlib
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable

import channels
import crowds
from metrics import METRICS
from systems import ALIASES, CHAT, HERE, INSTALLED, ROOMS, Server, systems

CHANNELS = "exosphere exosphere-push exosphere-raw"
ONE_NODE = f"bare floor {CHANNELS} exosphere-plain uws axum ws socketioxide socketio centrifugo"
SOCKET_IO = "exosphere-socketio socketioxide socketio"
SEVERAL_NODES = f"{CHANNELS} exosphere-plain socketio centrifugo"
INTERRUPTED = "exosphere exosphere-route exosphere-socketio centrifugo socketio socketioxide"

LATENCY = [("p50_ms", "p50", "ms"), ("p99_ms", "p99", "ms")]
ACKS = [("ack_p50_ms", "acknowledged, p50", "ms"), ("ack_p99_ms", "p99", "ms")]
DATAGRAMS = ("datagrams", "UDP datagrams", "")
CALLS = [("writes", "writes", ""), ("reads", "reads", "")]
CARRIED = ("per_second", "messages a second", "")
WORTH = ("per_cpu_second", "deliveries for each second of processor time", "")
MEMORY = ("kib_each", "memory of an idle client", "KiB")
LOSSES = [("lost", "lost", ""), ("repeated", "repeated", ""), ("disordered", "out of order", "")]
HOLD = ("hold_ms", "longest hold of the lock", "ms")
HEALTH = [("unanswered", "unanswered", ""), ("false_deaths", "false deaths", ""), HOLD]
DELAY = ("max_ms", "longest delay", "ms")
PEAK = ("peak_mib", "most memory", "MiB")
CLUSTERS = "exosphere exosphere-plain centrifugo"
CROWD = [
    ("cpu_us", "processor time for each delivery", "us"), ("growth", "relative to a tenth of the clients", ""),
    ("delivered_s", "all delivered after", "s"), ("idle_s", "then idle after", "s"), LOSSES[0], *HEALTH, PEAK,
]


def cpu(what):
    return "cpu_us", f"processor time for each {what}", "us"


@dataclasses.dataclass(frozen=True)
class Scenario:
    title: str
    # Arguments of the load generator, or the name and the arguments of a program in node/.
    arguments: str
    # The first column is the one that is compared.
    columns: list
    systems: str = ONE_NODE
    nodes: int = 1
    rounds: int = 3
    # Whether each measurement needs new processes.
    is_fresh: bool = False
    # Whether clients get what they missed, where a system can do that.
    recovers: bool = False
    # Whether it runs long enough to include the confirmations of clients.
    is_steady: bool = False
    # Further variables of the servers.
    env: dict = dataclasses.field(default_factory=dict)
    # A function of crowds.py that starts the servers and measures, instead of one load generator.
    drive: Callable[[crowds.Serve, str], crowds.Result] | None = None


def rooms(nodes, rate):
    where = "on one node" if nodes == 1 else "whose members are on two nodes"
    return Scenario(
        f"500 rooms of two {where}, {rate:,} messages a second in all", f"rooms --rate {rate}",
        [cpu("message" if nodes == 1 else "message, with the broker's"), *CALLS, *LATENCY, *ACKS, CARRIED],
        ONE_NODE if nodes == 1 else SEVERAL_NODES, nodes=nodes, is_fresh=True, recovers=True, is_steady=True,
    )


def scripts(nodes: int) -> Scenario:
    """Returns `rooms` at 500 messages a second, with the client library of each system."""
    generated = rooms(nodes, 500)
    return dataclasses.replace(
        generated, title=f"{generated.title}, with real clients in Node.js", arguments="scripts",
        columns=[generated.columns[0], *CALLS, CARRIED], systems="exosphere exosphere-push centrifugo",
    )


# The name `rooms` stands for all of these.
SMALL_ROOMS = {
    "rooms-500": rooms(1, 500), "rooms-4000": rooms(1, 4_000),
    "rooms-two-500": rooms(2, 500), "rooms-two-4000": rooms(2, 4_000),
}
SCENARIOS = {
    "idle": Scenario(
        "5,000 idle clients in rooms of two", "idle", [MEMORY],
        f"{ONE_NODE} exosphere-socketio", rounds=1, is_fresh=True,
    ),
    "fanout": Scenario(
        "One of 1,000 clients sends to all, one message at a time", "fanout",
        [cpu("delivery"), WORTH, *CALLS, *LATENCY], f"{ONE_NODE} exosphere-socketio", recovers=True, is_steady=True,
    ),
    "bursts": Scenario(
        "One of 1,000 clients sends to all, 16 messages at a time", "fanout --burst 16",
        [cpu("delivery"), WORTH, *LATENCY],
    ),
    **SMALL_ROOMS,
    "tokens": dataclasses.replace(
        rooms(1, 500), title="500 rooms of two whose clients sign in with tokens, 500 messages a second in all",
        systems="exosphere exosphere-token centrifugo-token",
    ),
    "scripts": scripts(1),
    "scripts-two": scripts(2),
    "quiet": Scenario(
        "One room of two, 100 messages a second", "rooms --rooms 1 --rate 100", [cpu("message"), *CALLS, *LATENCY],
        recovers=True, is_steady=True,
    ),
    "connect": Scenario(
        "5,000 clients connect, 64 at a time", "connect", [cpu("client"), ("per_second", "clients a second", "")],
    ),
    "comeback": Scenario(
        "5,000 clients miss 10 messages and reconnect at the same time", "--connecting 5000 comeback",
        [("p99_ms", "99 % are complete after", "ms"), ("p50_ms", "50 % after", "ms"), cpu("client")],
        "exosphere-route centrifugo socketio", recovers=True,
    ),
    "channels": Scenario(
        "10,000 clients subscribe to 20 channels each, and then reconnect at the same time", "",
        [
            ("bytes_each", "memory of a subscription", "B"), ("all_mib", "all memory", "MiB"),
            ("subscribe_s", "all subscribed after", "s"), ("reconnect_s", "all back after", "s"), cpu("client that is back"),
        ],
        "exosphere-channels centrifugo", recovers=True, drive=channels.measure,
    ),
    "pair": Scenario(
        "From a client of one node to a client of another, 200 messages a second", "pair",
        [cpu("message, with the broker's"), *LATENCY],
        "exosphere exosphere-raw exosphere-nats exosphere-redis exosphere-plain socketioxide socketio centrifugo",
        nodes=2, recovers=True, is_steady=True,
    ),
    "events": Scenario(
        "One of 1,000 clients of Socket.IO on two nodes sends to all", "fanout",
        [cpu("delivery, with the broker's"), WORTH, *LATENCY], SOCKET_IO, nodes=2,
    ),
    "events-idle": Scenario(
        "5,000 idle clients of Socket.IO on two nodes", "idle", [MEMORY],
        SOCKET_IO, nodes=2, rounds=1, is_fresh=True,
    ),
    "failover": Scenario(
        "The node of a reader is killed, at 100 messages a second", "interrupted --seconds 5 --kill",
        [("silent_ms", "time until the next message", "ms"), *LOSSES],
        INTERRUPTED, nodes=2, is_fresh=True, recovers=True,
    ),
    "unstable": Scenario(
        "The connection of a reader breaks every 2 s, at 100 messages a second",
        "interrupted --seconds 10 --cut-every 2000", LOSSES,
        INTERRUPTED, nodes=2, rounds=1, is_fresh=True, recovers=True,
    ),
    "lock": Scenario(
        "500 rooms of two on one node, 8,000 messages a second", "",
        [("locked_us", "time under the core's lock for each message", "us"), cpu("message"), CARRIED],
        f"{CHANNELS} exosphere-plain", env=METRICS, drive=crowds.locked,
    ),
    "ceiling": Scenario(
        "500 rooms of two on three nodes, 2,000 messages a second", "",
        [
            ("locked_us", "time under the core's lock for each message, on the busiest node", "us"),
            ("thread_us", "on its cluster thread", "us"), CARRIED,
        ],
        "exosphere", nodes=3, env=METRICS, drive=crowds.ceiling,
    ),
    "spread": Scenario(
        "500 rooms of two on four nodes, 2,000 messages a second in all", "",
        [cpu("message"), ("each", "load of each node, relative to one alone", ""), DATAGRAMS, *LATENCY, *ACKS],
        SEVERAL_NODES, nodes=4, recovers=True, drive=crowds.spread,
    ),
    "further": Scenario(
        "500 rooms of two on four nodes, 4,000 messages a second instead of 2,000", "",
        [("further_us", "processor time for each further message", "us"), cpu("message"), DATAGRAMS, *LATENCY, *ACKS, CARRIED],
        "exosphere centrifugo", nodes=4, recovers=True, drive=crowds.further,
    ),
    "capacity": Scenario(
        "500 rooms of two whose members answer each other as fast as they can", "",
        [
            ("cpu_us_1", "processor time for each message on one node", "us"),
            *((f"gain_{nodes}", f"{nodes} nodes carry", "times as many") for nodes in (2, 4, 8)),
        ],
        "exosphere centrifugo", nodes=8, recovers=True, drive=crowds.capacity,
    ),
    "crowd": Scenario(
        "54,000 clients of three nodes, in rooms of six, speak at once and leave", "", CROWD,
        CLUSTERS, nodes=3, rounds=1, env=METRICS, drive=crowds.crowd_of(3, 54_000),
    ),
    "large-crowd": Scenario(
        "90,000 clients of five nodes, in rooms of six, speak at once and leave", "", CROWD,
        CLUSTERS, nodes=5, rounds=1, env=METRICS, drive=crowds.crowd_of(5, 90_000),
    ),
    "killed": Scenario(
        "One of three nodes with 12,000 clients each is killed, at 1,000 messages a second", "",
        [DELAY, *LOSSES[:2], *HEALTH],
        "exosphere exosphere-route centrifugo", nodes=3, rounds=1, recovers=True, env=METRICS, drive=crowds.killed,
    ),
    "deploy": Scenario(
        "A node joins three with 30,000 clients, and then one drains, at 200 messages a second", "",
        [DELAY, ("joined_s", "joined after", "s"), ("drained_s", "drained after", "s"), *LOSSES[:2], *HEALTH],
        "exosphere", nodes=3, rounds=1, env=METRICS, drive=crowds.deploy,
    ),
    "cursors": Scenario(
        "1,000 clients of one room make 200 ephemeral calls a second in all", "",
        [cpu("delivery"), ("received", "share that is delivered", ""), *LATENCY, HOLD],
        "exosphere-fleeting", rounds=1, env=METRICS, drive=crowds.cursors,
    ),
    "overload": Scenario(
        "For 60 s, 3,000 clients offer three times what three nodes carry", "",
        [CARRIED, ("normal_s", "latency is normal after", "s"), LOSSES[0], *HEALTH, PEAK],
        CLUSTERS, nodes=3, rounds=1, env=METRICS, drive=crowds.overload,
    ),
}


def measure(scenario, server, load_cpus, is_brief):
    """Runs a scenario once, and returns what it measured."""
    arguments = scenario.arguments.split()
    if scenario.is_steady and not is_brief:
        arguments += [f"--warm-up={crowds.WARM_SECONDS}", f"--seconds={crowds.SECONDS}"]
    node = ["taskset", "-c", load_cpus] * bool(load_cpus) + ["node", str(HERE / f"node/{arguments[0]}.mjs")]
    if arguments[0] == "scripts":
        command = [*node, *crowds.target(server), *arguments[1:]]
    elif arguments[0] == "interrupted":
        command = [*node, server.system.protocol, *map(str, server.ports), *arguments[1:]]
        if arguments[-1] == "--kill":
            command.append(str(server.pids[-scenario.nodes]))
    else:
        command = [*crowds.load(server, load_cpus), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    if done.returncode != 0:
        raise RuntimeError((done.stderr.strip().splitlines() or ["it printed no error"])[-1])
    return json.loads(done.stdout)


def run(name, found, options, log):
    """Measures all systems of a scenario by turns, and returns the results of each."""
    scenario, servers = SCENARIOS[name], {}
    results = {system: [] for system in found}

    def serve(system, nodes=scenario.nodes):
        env = found[system].env | scenario.env
        return Server(dataclasses.replace(found[system], env=env), nodes, scenario.recovers, options.server_cpus)

    try:
        for turn in range(options.rounds or scenario.rounds):
            for system in found:
                result = {"scenario": name, "system": system, "round": turn, "load_average": os.getloadavg()[0]}
                print(f"{name}, round {turn + 1}: {system}", file=sys.stderr)
                try:
                    if scenario.drive:
                        result |= scenario.drive(functools.partial(serve, system), options.load_cpus)
                    else:
                        server = servers.get(system) or serve(system)
                        servers[system] = server
                        result |= measure(scenario, server, options.load_cpus, options.brief)
                except (OSError, RuntimeError, ValueError, subprocess.TimeoutExpired) as error:
                    result["error"] = str(error)
                    print(f"*** {system} failed: {error}", file=sys.stderr)
                if (scenario.is_fresh or "error" in result) and system in servers:
                    servers.pop(system).stop()
                results[system].append(result)
                log.write(json.dumps(result) + "\n")
                log.flush()
    finally:
        for server in servers.values():
            server.stop()
    return results


def table(name, results, found):
    """Returns the table of a scenario: medians, and ratios within each round."""
    scenario = SCENARIOS[name]
    columns = scenario.columns
    first = columns[0][0]
    reference = next((system for system in results if system.startswith("exosphere")), None)
    own = {result["round"]: result.get(first) for result in results.get(reference, [])}
    is_compared = bool(reference) and first != "lost"
    ratio = [f"relative to {found[reference].name(scenario.nodes)}"] if is_compared else []
    head = ["system", columns[0][1], *ratio, *(title for _, title, _ in columns[1:]), "guarantees"]
    lines = [f"{scenario.title}:", "", f"| {' | '.join(head)} |", "|---" * len(head) + "|"]
    for system, measured in results.items():
        measured = [result for result in measured if "error" not in result]
        cells = [median([result.get(key) for result in measured], unit) if measured else "failed" for key, _, unit in columns]
        if is_compared:
            pairs = [(result.get(first), own.get(result["round"])) for result in measured]
            cells.insert(1, spread([value / other for value, other in pairs if value is not None and other]))
        guarantees = found[system].recovery_guarantees if scenario.recovers else ""
        lines.append(f"| {' | '.join([found[system].name(scenario.nodes), *cells, guarantees or found[system].guarantees])} |")
    loads = [result["load_average"] for measured in results.values() for result in measured]
    rounds = max(len(measured) for measured in results.values())
    medians = f"Medians of {rounds} rounds" if rounds > 1 else "One round"
    lines += ["", f"{medians}. Load average {min(loads):.1f} to {max(loads):.1f}.", ""]
    return "\n".join(lines)


def median(values, unit):
    values = [value for value in values if value is not None]
    return f"{digits(statistics.median(values))} {unit}".strip() if values else "-"


def spread(ratios):
    if not ratios:
        return ""
    least, most = digits(min(ratios)), digits(max(ratios))
    return digits(statistics.median(ratios)) + (f" ({least} to {most})" if least != most else "")


def digits(value):
    """Returns a number with three digits that count."""
    if abs(value) < 100:
        return f"{value:.3g}"
    unit = 10 ** (len(str(int(abs(value)))) - 3)
    return f"{round(value / unit) * unit:,}"


def arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    names = ", ".join(SCENARIOS) + "; rooms stands for its four kinds"
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"all by default: {names}")
    parser.add_argument("--systems", help="only these, separated by commas")
    parser.add_argument("--rounds", type=int, help="how often each system is measured")
    parser.add_argument("--server-cpus", default="0", help="the processors of servers, as for taskset; empty for all")
    parser.add_argument("--load-cpus", default="1", help="the processors of clients")
    parser.add_argument("--brief", action="store_true", help="a few seconds of rooms, tokens, scripts, quiet, fanout and pair: too few for figures")
    parser.add_argument("--rooms", type=pathlib.Path, default=ROOMS, help="the example `rooms`, with the other examples next to it")
    parser.add_argument("--changed", type=pathlib.Path, help="another build of it, to compare")
    parser.add_argument("--chat", type=pathlib.Path, default=CHAT, help="the example `chat`")
    parser.add_argument("--changed-chat", type=pathlib.Path, help="another build of it, to compare")
    parser.add_argument("--log", type=pathlib.Path, default=INSTALLED / "results.jsonl", help="where results are appended")
    options = parser.parse_args()
    options.scenarios = [each for name in options.scenarios for each in (SMALL_ROOMS if name == "rooms" else [name])]
    unknown = [name for name in options.scenarios if name not in SCENARIOS]
    if unknown:
        parser.error(f"no such scenario: {', '.join(unknown)}. There are: {names}")
    return options


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options = arguments()
    known = systems(options.rooms.resolve(), options.chat.resolve())
    for kind, program in {"": options.changed, "-plain": options.changed_chat, "-route": options.changed_chat}.items():
        if program:
            own = known[f"exosphere{kind}"]
            known[f"changed{kind}"] = dataclasses.replace(own, title=f"{own.title}, changed", command=[str(program.resolve())])
    chosen = [ALIASES.get(name, name) for name in options.systems.split(",")] if options.systems else list(known)
    if unknown := [name for name in chosen if name not in known]:
        sys.exit(f"no such system: {', '.join(unknown)}. There are: {', '.join(known)}")
    started = time.monotonic()
    with open(options.log, "a") as log:
        for name in options.scenarios or SCENARIOS:
            scenario, found = SCENARIOS[name], {}
            wanted = dict.fromkeys(each for own in scenario.systems.split() for each in (own, own.replace("exosphere", "changed")))
            for system in (system for system in wanted if system in known and system in chosen):
                if missing := known[system].missing(scenario.nodes):
                    print(f"*** {name} without {system}: there is no {missing}", file=sys.stderr)
                else:
                    found[system] = known[system]
            if found:
                print(table(name, run(name, found, options, log), found), flush=True)
    print(f"measured for {(time.monotonic() - started) / 60:.1f} minutes", file=sys.stderr)


if __name__ == "__main__":
    main()
