"""The systems: how to start each, which protocol it speaks, and what it guarantees."""

import dataclasses
import functools
import json
import os
import pathlib
import re
import secrets
import shutil
import socket
import subprocess
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
# Where `run.sh` puts the programs that it installs, and those that it builds.
INSTALLED = HERE / "target"
BUILT = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", INSTALLED)).resolve() / "release"
CHAT = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", HERE / "../../target")).resolve() / "release/examples/chat"
ROOMS = CHAT.with_name("rooms")

# What a client gets that loses its connection for a moment: README.md explains these terms.
AT_MOST_ONCE = "order; at most once"
UNLESS_CRASHED = "order; at least once, unless a node crashes"
AT_LEAST_ONCE = "order; at least once, also if a node crashes; history"

BROKERS = {
    "redis": ["redis-server", "--bind", "127.0.0.1", "--port", "PORT", "--save", "", "--appendonly", "no"],
    "nats": [f"{INSTALLED}/python/bin/nats-server", "--addr", "127.0.0.1", "--port", "PORT"],
}
BROKER_NAMES = {"redis": "Redis", "nats": "NATS"}
# Further names of systems.
ALIASES = {"exosphere-call": "exosphere"}


@dataclasses.dataclass(frozen=True)
class System:
    """A system. In its commands and variables, PORT, CONTROL, CLUSTER, BROKER, KEY_POINT and KEY_PEM are replaced."""

    title: str
    # How the load generator speaks to it: a value of `--protocol`.
    protocol: str
    command: list
    guarantees: str = AT_MOST_ONCE
    # What connects several nodes, and the arguments and variables for that.
    broker: str = ""
    joined: list = dataclasses.field(default_factory=list)
    joined_env: dict = dataclasses.field(default_factory=dict)
    # The arguments and variables with which clients get what they missed, and what is guaranteed then.
    recovery: list = dataclasses.field(default_factory=list)
    recovery_env: dict = dataclasses.field(default_factory=dict)
    recovery_guarantees: str = ""
    env: dict = dataclasses.field(default_factory=dict)
    # Whether clients sign in with signed tokens. KEY_POINT and KEY_PEM are then the issuer's public key.
    needs_token: bool = False

    def name(self, nodes):
        """Returns the title, with the broker if there is one."""
        return f"{self.title} with {BROKER_NAMES[self.broker]}" if nodes > 1 and self.broker else self.title

    def missing(self, nodes):
        """Returns the first program or file that is missing, or None."""
        commands = [self.command, BROKERS[self.broker]] if nodes > 1 and self.broker else [self.command]
        for command in commands:
            files = [part for part in command if part.startswith("/") and not os.path.exists(part)]
            if files or shutil.which(command[0]) is None:
                return (files or command)[0]
        return None


def exosphere(program, title, protocol, broker=""):
    env = {"EXOSPHERE_HTTP": "127.0.0.1:PORT", "EXOSPHERE_CLUSTER": "CLUSTER"}
    return System(title, protocol, [str(program)], AT_LEAST_ONCE, broker, joined_env={"EXOSPHERE_BACKPLANE": "BROKER"}, env=env)


def peer(title, protocol, *command, **more):
    return System(title, protocol, [str(part) for part in command], **more)


def with_token(system: System, title: str, env: dict[str, str]) -> System:
    """Returns a system whose clients sign in with signed tokens, which it verifies if it has these variables."""
    return dataclasses.replace(system, title=title, env=system.env | env, needs_token=True)


def systems(rooms, chat):
    """Returns all systems by name. The arguments are the paths of these two examples. The other examples are next to `rooms`."""
    known = {
        "bare": peer("a bare loop of `send`", "bare", BUILT / "bare-rooms", "127.0.0.1:PORT"),
        "floor": peer("the floor: only what a call needs", "call", BUILT / "floor-rooms", "127.0.0.1:PORT"),
        "exosphere": exosphere(rooms, "exosphere", "call"),
        "exosphere-push": exosphere(rooms, "exosphere, pushes", "push"),
        "exosphere-fleeting": dataclasses.replace(
            exosphere(rooms.with_name("fleeting_rooms"), "exosphere, ephemeral", "fleeting"), guarantees="at most once",
        ),
        "exosphere-raw": exosphere(rooms.with_name("raw_rooms"), "exosphere, raw routes", "script"),
        "exosphere-plain": exosphere(chat, "exosphere, plain WebSockets", "bare"),
        "exosphere-route": exosphere(chat, "exosphere, without channels", "exosphere"),
        "exosphere-socketio": exosphere(chat, "exosphere, Socket.IO clients", "namespaces"),
        "exosphere-channels": dataclasses.replace(exosphere(chat, "exosphere", "script"), recovery=["--channels"]),
        "exosphere-nats": exosphere(rooms, "exosphere", "call", broker="nats"),
        "exosphere-redis": exosphere(rooms, "exosphere", "call", broker="redis"),
        "uws": peer("uWebSockets", "bare", INSTALLED / "python/bin/python", HERE / "uws-rooms.py", "PORT"),
        "axum": peer("axum, broadcast channels", "bare", BUILT / "axum-rooms", "127.0.0.1:PORT"),
        "ws": peer("`ws` on Node.js", "bare", "node", HERE / "node/ws-rooms.mjs", "PORT"),
        "socketioxide": peer(
            "socketioxide", "socket-io", BUILT / "socketioxide-rooms", "127.0.0.1:PORT",
            broker="redis", joined=["BROKER"],
        ),
        "socketio": peer(
            "Socket.IO", "socket-io", "node", HERE / "node/socketio-rooms.mjs", "PORT",
            broker="redis", joined=["--redis", "BROKER"],
            recovery=["--recovery"], recovery_guarantees=UNLESS_CRASHED,
        ),
        "centrifugo": peer(
            "Centrifugo", "centrifugo", INSTALLED / "go/centrifugo", "--config", HERE / "centrifugo.json",
            "--http_server.address", "127.0.0.1", "--http_server.port", "PORT",
            broker="redis", joined=["--engine.type", "redis"],
            joined_env={"CENTRIFUGO_ENGINE_REDIS_ADDRESS": "BROKER"},
            recovery_env={
                "CENTRIFUGO_CHANNEL_WITHOUT_NAMESPACE_HISTORY_SIZE": "1000",
                "CENTRIFUGO_CHANNEL_WITHOUT_NAMESPACE_HISTORY_TTL": "300s",
                "CENTRIFUGO_CHANNEL_WITHOUT_NAMESPACE_FORCE_RECOVERY": "true",
            },
            recovery_guarantees=AT_LEAST_ONCE,
        ),
    }
    signed = exosphere(rooms.with_name("signed_rooms"), "exosphere", "call")
    return known | {
        "exosphere-token": with_token(signed, "exosphere, with tokens", {"TOKEN_KEY": "KEY_POINT"}),
        "centrifugo-token": with_token(known["centrifugo"], "Centrifugo, with tokens", {
            "CENTRIFUGO_CLIENT_INSECURE": "false",
            "CENTRIFUGO_CLIENT_TOKEN_ECDSA_PUBLIC_KEY": "KEY_PEM",
            "CENTRIFUGO_CHANNEL_WITHOUT_NAMESPACE_ALLOW_SUBSCRIBE_FOR_CLIENT": "true",
        }),
    }


class Server:
    """The running nodes of a system, and their broker if they need one."""

    def __init__(self, system, nodes, recovers, cpus):
        self.system, self.cpus, self.processes = system, cpus, []
        # For the port of each process, a further free one: CONTROL.
        self.control_ports = {}
        # The private key of the issuer of tokens, if the system needs them. Each server gets a new one.
        self.signing_key = ""
        self.folder = tempfile.TemporaryDirectory(prefix="side-by-side-")
        command, env = list(system.command), dict(system.env)
        words = {"CLUSTER": f"bench-{secrets.token_hex(4)}"}
        try:
            if system.needs_token:
                key = json.loads(subprocess.run([BUILT / "token-key"], stdout=subprocess.PIPE).stdout)
                self.signing_key = key["private"]
                words |= {"KEY_POINT": key["point"], "KEY_PEM": key["pem"]}
            if nodes > 1 and system.broker:
                words["BROKER"] = f"{system.broker}://127.0.0.1:{self.start(BROKERS[system.broker], {}, {})}"
                command += system.joined
                env |= system.joined_env
            if recovers:
                command += system.recovery
                env |= system.recovery_env
            self.start_node = functools.partial(self.start, command, env, words)
            self.ports = [self.start_node() for _ in range(nodes)]
        except BaseException:
            self.stop()
            raise
        self.pids = [process.pid for process in self.processes]
        if nodes > 1:
            time.sleep(2)  # Until the nodes know each other.

    def add_node(self) -> None:
        self.ports.append(self.start_node())
        self.pids.append(self.processes[-1].pid)

    def start(self, command, env, words):
        """Starts a program on a free port, and returns the port once it listens there."""
        with socket.create_server(("127.0.0.1", 0)) as probe, socket.create_server(("127.0.0.1", 0)) as other:
            port = probe.getsockname()[1]
            self.control_ports[port] = other.getsockname()[1]

        def filled(text):
            values = {**words, "PORT": str(port), "CONTROL": str(self.control_ports[port])}
            # In one pass, because a key may contain one of the words by chance.
            return re.sub("|".join(values), lambda word: values[word[0]], text)

        command = ["taskset", "-c", self.cpus] * bool(self.cpus) + [filled(part) for part in command]
        env = os.environ | {name: filled(value) for name, value in env.items()}
        with open(f"{self.folder.name}/{port}.log", "w") as log:
            self.processes.append(
                subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.folder.name, env=env)
            )
        end = time.monotonic() + 30
        while time.monotonic() < end and self.processes[-1].poll() is None:
            try:
                socket.create_connection(("127.0.0.1", port), 1).close()
                return port
            except OSError:
                time.sleep(0.05)
        with open(f"{self.folder.name}/{port}.log") as log:
            last = ([line.strip() for line in log if line.strip()] or ["it printed nothing"])[-1]
        raise RuntimeError(f"{' '.join(command)} does not listen: {last}")

    def stop(self):
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()
        self.folder.cleanup()
