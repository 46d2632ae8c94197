#!/usr/bin/env python3
"""Counts the instructions, functions, allocations, system calls and wake-ups of one message in real nodes. See README.md."""

import argparse
import collections
import contextlib
import dataclasses
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator

from crowds import SECONDS, WARM_SECONDS, Crowd
from systems import ALIASES, CHAT, INSTALLED, ROOMS, Server, System, systems

# Callgrind is too slow for 8,000 messages a second in 500 rooms. So only some rooms speak, each at that rate.
ALL_ROOMS, BUSY_ROOMS, ROOM_RATE = 500, 25, 16
ALLOCATORS = ("malloc", "calloc", "realloc", "posix_memalign")
# Every use of the core's lock goes through this function.
LOCKED = "::run_under_lock"
# A node decodes each frame of a peer here, outside the lock.
DECODING = "::frame::Frame::decode"
# The nodes of each cluster, in the order in which they start.
CLUSTERS = (("alone",), ("reader", "publisher", "bystander"))


@dataclasses.dataclass(frozen=True)
class Traffic:
    busy_rooms: int
    quiet_rooms: int
    # Messages a second, in all rooms together.
    rate: int


@dataclasses.dataclass
class Counts:
    instructions: int = 0
    locked_instructions: int = 0
    decoding_instructions: int = 0
    allocations: int = 0
    locked_allocations: int = 0
    # How often each function was called.
    calls: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)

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
                counts.calls[name] += calls
                if name in ALLOCATORS:
                    counts.allocations += calls
                    counts.locked_allocations += calls * (LOCKED in callee)
                elif name.endswith(LOCKED):
                    counts.locked_instructions += cost
                elif name.endswith(DECODING):
                    counts.decoding_instructions += cost
        return counts

    def row(self, messages: float) -> str:
        """Returns the cells for one message. Its functions are those that at least every other message runs."""
        instructions = (self.instructions, self.locked_instructions, self.decoding_instructions)
        cells = [f"{count / messages:,.0f}" for count in instructions]
        cells.append(str(sum(calls >= messages / 2 for calls in self.calls.values())))
        cells += [f"{count / messages:.1f}" for count in (self.allocations, self.locked_allocations)]
        return " | ".join(cells)


def control(pid: int, command: str) -> None:
    subprocess.run(["callgrind_control", command, str(pid)], check=True, capture_output=True)


def send(crowd: Crowd, silent_nodes: int, seconds: float, rate: int) -> float:
    """Returns how many messages were sent."""
    crowd.begin_sending(silent_nodes, (rate, seconds))
    return crowd.end()[0]["messages"]


@contextlib.contextmanager
def joined(system: System, nodes: int, traffic: Traffic, cpus: str = "") -> Iterator[tuple[Server, Crowd]]:
    """Starts nodes and clients. Yields the clients of the busy rooms."""
    with contextlib.ExitStack() as stack:
        server = Server(system, nodes, False, cpus)
        stack.callback(server.stop)
        del server.ports[2:]  # The third node has no clients.
        crowds = [Crowd(server, 2 * traffic.busy_rooms, "", members=2)]
        if traffic.quiet_rooms > 0:
            crowds.append(Crowd(server, 2 * traffic.quiet_rooms, "", members=2, first_room=traffic.busy_rooms))
        for crowd in crowds:
            stack.callback(crowd.stop)
            crowd.do("join")
        time.sleep(2)  # Until all nodes know all clients.
        yield server, crowds[0]


def wake_ups(pid: int) -> int:
    """Returns how often the threads of a process have slept."""
    statuses = "".join(path.read_text() for path in pathlib.Path(f"/proc/{pid}/task").glob("*/status"))
    return sum(map(int, re.findall(r"^voluntary_ctxt_switches:\s+(\d+)", statuses, re.MULTILINE)))


def kernel_work(system: System, folder: pathlib.Path, traffic: Traffic) -> tuple[float, float]:
    """Returns the system calls and wake-ups for each message of a lone node on one core."""
    summary = folder / "system-calls"
    with joined(system, 1, traffic, "0") as (server, busy):
        pid = server.pids[0]
        send(busy, 0, WARM_SECONDS, traffic.rate)
        # Wake-ups are counted first, because strace stops the node at each system call.
        before = wake_ups(pid)
        messages = send(busy, 0, SECONDS, traffic.rate)
        woken = (wake_ups(pid) - before) / messages
        with subprocess.Popen(["strace", "-qfc", "-U", "calls,name", "-o", str(summary), "-p", str(pid)]) as strace:
            try:
                messages = send(busy, 0, SECONDS, traffic.rate)
                if strace.poll() is not None:
                    sys.exit("strace cannot attach to the node: it needs root, or kernel.yama.ptrace_scope=0")
            finally:
                strace.send_signal(signal.SIGINT)
    return int(summary.read_text().splitlines()[-1].split()[0]) / messages, woken


def profile(system: System, roles: tuple[str, ...], folder: pathlib.Path, traffic: Traffic) -> Iterator[tuple[str, float]]:
    """Writes a profile of each node into `folder`. Yields its role, and how many messages it covers."""
    callgrind = ["valgrind", "--tool=callgrind", "--instr-atstart=no", "--compress-strings=no", "--fair-sched=yes"]
    callgrind += [f"--separate-callers60={name}" for name in ALLOCATORS]
    rate = traffic.rate
    with joined(dataclasses.replace(system, command=callgrind + system.command), len(roles), traffic) as (server, busy):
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
    kinds = ["floor", "exosphere", *ALIASES, "exosphere-push", "exosphere-raw", "exosphere-plain"]
    parser.add_argument("--system", choices=kinds, default="exosphere", help="as for compare.py")
    parser.add_argument("--plain", dest="system", action="store_const", const="exosphere-plain", help="the last of these")
    parser.add_argument("--alone", action="store_true", help="only the node that is alone")
    parser.add_argument("--kernel", action="store_true", help="only system calls and wake-ups, without valgrind")
    parser.add_argument("--clients", type=int, default=2 * ALL_ROOMS, help="how many clients there are, in rooms of two")
    parser.add_argument("--busy-rooms", type=int, default=BUSY_ROOMS, help="how many rooms get messages, at most")
    parser.add_argument("--rate", type=int, help=f"messages a second in all; by default {ROOM_RATE} for each busy room")
    parser.add_argument("--rooms", type=pathlib.Path, default=ROOMS, help="the example `rooms`")
    parser.add_argument("--chat", type=pathlib.Path, default=CHAT, help="the example `chat`")
    parser.add_argument("--profiles", type=pathlib.Path, default=INSTALLED / "profiles", help="where the profiles are kept")
    options = parser.parse_args()
    if not options.kernel and not shutil.which("valgrind"):
        sys.exit("valgrind is missing. To install it: apt-get install valgrind")
    options.profiles.mkdir(parents=True, exist_ok=True)
    system = systems(options.rooms.resolve(), options.chat.resolve())[ALIASES.get(options.system, options.system)]
    busy_rooms = min(options.busy_rooms, options.clients // 2)
    traffic = Traffic(busy_rooms, options.clients // 2 - busy_rooms, options.rate or busy_rooms * ROOM_RATE)
    if not options.kernel:
        print("| node | instructions | under the lock | decoding for peers | functions | allocations | under the lock |")
        print("|---" * 7 + "|")
        for roles in CLUSTERS[:1] if options.alone else CLUSTERS:
            for role, messages in profile(system, roles, options.profiles, traffic):
                print(f"| {role} | {Counts.read(options.profiles / role).row(messages)} |", flush=True)
    if shutil.which("strace"):
        print("\nalone: {:.2f} system calls, {:.2f} wake-ups".format(*kernel_work(system, options.profiles, traffic)))
    else:
        print("*** left out: system calls and wake-ups: strace is not on the PATH", file=sys.stderr)


if __name__ == "__main__":
    main()
