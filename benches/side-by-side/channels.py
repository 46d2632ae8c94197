"""The scenario in which each client subscribes to many channels."""

import contextlib
import pathlib
import subprocess

from crowds import Result, Serve, cpu_seconds, wait_until_idle
from systems import HERE, Server

CLIENTS = 10_000
CHANNELS = 20


def resident_bytes(server: Server) -> int:
    lines = (line for pid in server.pids for line in pathlib.Path(f"/proc/{pid}/status").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("VmRSS")) * 1024


def measure(serve: Serve, load_cpus: str) -> Result:
    """Returns the memory of a subscription, and what it costs if all clients reconnect at once."""
    with contextlib.ExitStack() as stack:
        server = serve(1)
        stack.callback(server.stop)
        arguments = [HERE / "node/channels.mjs", server.system.protocol, server.ports[0], CLIENTS, CHANNELS]
        command = ["taskset", "-c", load_cpus] * bool(load_cpus) + ["node", *map(str, arguments)]
        clients = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))

        def do(step: str) -> tuple[float, float, int]:
            """Returns the seconds of a step, the server's processor time until it is idle, and its memory then."""
            before = cpu_seconds(server)
            print(step, file=clients.stdin, flush=True)
            if not (seconds := clients.stdout.readline() if clients.stdout else ""):
                raise RuntimeError("the load generator has failed")
            wait_until_idle(server)
            return float(seconds), cpu_seconds(server) - before, resident_bytes(server)

        _, _, connected = do("connect")
        subscribe_s, _, subscribed = do("subscribe")
        reconnect_s, cpu_s, _ = do("reconnect")
        return {
            "bytes_each": (subscribed - connected) / (CLIENTS * CHANNELS), "all_mib": subscribed / 2**20,
            "subscribe_s": subscribe_s, "reconnect_s": reconnect_s, "cpu_us": cpu_s * 1e6 / CLIENTS,
        }
