#!/usr/bin/env python3
"""Counts the instructions and allocations of one message in real nodes, with callgrind. See README.md."""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import pathlib
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator

from crowds import SECONDS, WARM_SECONDS, Crowd
from systems import CHAT, INSTALLED, ROOMS, Server, System, systems

# Callgrind is too slow for 8,000 messages a second in 500 rooms. So only some rooms speak, each at that rate.
ALL_ROOMS, ROOM_RATE = 500, 16
ALLOCATORS = ("malloc", "calloc", "realloc", "posix_memalign")
# Every use of the core's lock goes through this function.
LOCKED = "Hub>::hold"
# The nodes of each cluster, in the order in which they start.
CLUSTERS = (("alone",), ("reader", "publisher", "bystander"))


@dataclasses.dataclass
class Counts:
    instructions: int = 0
    locked_instructions: int = 0
    allocations: int = 0
    locked_allocations: int = 0

    @classmethod
    def read(cls, profile: pathlib.Path) -> Counts:
        """Sums up a file of callgrind. The name of an allocator is followed by those of all its callers."""
        counts, callee = cls(), ""
        lines = iter(profile.read_text().splitlines())
        for line in lines:
            if line.startswith("totals:"):
                counts.instructions = int(line.split()[1])
            elif line.startswith("cfn="):
                callee = line.removeprefix("cfn=")
            elif line.startswith("calls="):
                calls, cost = int(line.removeprefix("calls=").split()[0]), sum(map(int, next(lines).split()[1:]))
                name = callee.partition("'")[0]
                if name in ALLOCATORS:
                    counts.allocations += calls
                    counts.locked_allocations += calls * (LOCKED in callee)
                elif name.endswith(LOCKED):
                    counts.locked_instructions += cost
        return counts


def control(pid: int, command: str) -> None:
    subprocess.run(["callgrind_control", command, str(pid)], check=True, capture_output=True)


def send(crowd: Crowd, silent_nodes: int, seconds: float, rate: int) -> float:
    """Returns how many messages were sent."""
    crowd.begin_sending(silent_nodes, (rate, seconds))
    return crowd.end()[0]["messages"]


def profile(system: System, roles: tuple[str, ...], folder: pathlib.Path, busy_rooms: int) -> Iterator[tuple[str, float]]:
    """Writes a profile of each node into `folder`. Yields its role, and how many messages it covers."""
    callgrind = ["valgrind", "--tool=callgrind", "--instr-atstart=no", "--compress-strings=no", "--fair-sched=yes"]
    callgrind += [f"--separate-callers60={name}" for name in ALLOCATORS]
    rate = busy_rooms * ROOM_RATE
    with contextlib.ExitStack() as stack:
        server = Server(dataclasses.replace(system, command=callgrind + system.command), len(roles), False, "")
        stack.callback(server.stop)
        del server.ports[2:]  # The third node has no clients.
        busy = Crowd(server, 2 * busy_rooms, "", members=2)
        quiet = Crowd(server, 2 * (ALL_ROOMS - busy_rooms), "", members=2, first_room=busy_rooms)
        for crowd in (busy, quiet):
            stack.callback(crowd.stop)
            crowd.do("join")
        time.sleep(2)  # Until all nodes know all clients.
        silent_nodes = len(server.ports) - 1
        # Counting all nodes at once would saturate two cores, and nodes that are behind do other work.
        for role, pid in zip(roles, server.pids):
            control(pid, "--instr=on")
            # Callgrind now translates all code again. Under the full load, the nodes would take each other for dead.
            send(busy, silent_nodes, WARM_SECONDS, rate // 10)
            send(busy, silent_nodes, WARM_SECONDS, rate)
            control(pid, "--zero")
            messages = send(busy, silent_nodes, SECONDS, rate)
            control(pid, "--dump")
            control(pid, "--instr=off")
            if messages < 0.99 * rate * SECONDS:
                sys.exit(f"the nodes have fallen behind while `{role}` was counted: try fewer --busy-rooms")
            shutil.copy(f"{server.folder.name}/callgrind.out.{pid}.1", folder / role)
            yield role, messages


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    kinds = ["exosphere", "exosphere-call", "exosphere-raw", "exosphere-plain"]
    parser.add_argument("--system", choices=kinds, default="exosphere", help="as for compare.py")
    parser.add_argument("--plain", dest="system", action="store_const", const="exosphere-plain", help="the last of these")
    parser.add_argument("--alone", action="store_true", help="only the node that is alone")
    parser.add_argument("--busy-rooms", type=int, default=25, help=f"how many rooms get {ROOM_RATE} messages a second")
    parser.add_argument("--rooms", type=pathlib.Path, default=ROOMS, help="the example `rooms`")
    parser.add_argument("--chat", type=pathlib.Path, default=CHAT, help="the example `chat`")
    parser.add_argument("--profiles", type=pathlib.Path, default=INSTALLED / "profiles", help="where the profiles are kept")
    options = parser.parse_args()
    if not shutil.which("valgrind"):
        sys.exit("valgrind is missing. To install it: apt-get install valgrind")
    options.profiles.mkdir(parents=True, exist_ok=True)
    print("| node | instructions | under the lock | allocations | under the lock |\n|---|---|---|---|---|")
    system = systems(options.rooms.resolve(), options.chat.resolve())[options.system]
    for roles in CLUSTERS[:1] if options.alone else CLUSTERS:
        for role, messages in profile(system, roles, options.profiles, options.busy_rooms):
            each = (count / messages for count in dataclasses.astuple(Counts.read(options.profiles / role)))
            print("| {} | {:,.0f} | {:,.0f} | {:.1f} | {:.1f} |".format(role, *each), flush=True)


if __name__ == "__main__":
    main()
