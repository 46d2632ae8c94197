"""Reads the metrics of exosphere's nodes, and uses their control API."""

import contextlib
import http.client
import json
import re
import secrets
import threading
import urllib.request
from collections.abc import Iterator

from systems import Server

TOKEN = secrets.token_hex(16)
# The variables with which a node serves its metrics.
METRICS = {"EXOSPHERE_CONTROL": "127.0.0.1:CONTROL", "EXOSPHERE_CONTROL_TOKEN": TOKEN}
# A node remembers its longest hold of the lock for 30 to 60 s, but a false death may be brief.
SAMPLE_SECONDS = 2


class Watch:
    """Samples the metrics of all nodes. For other systems than exosphere, it reports nothing."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.pages: dict[int, str] = {}
        self.departures = 0
        self.holds: list[float] = []
        self.lock = threading.Lock()
        self.stopped = threading.Event()

    def run(self) -> None:
        self.sample()
        while not self.stopped.wait(SAMPLE_SECONDS):
            self.sample()

    def report(self, true_departures: int = 0) -> dict[str, float]:
        self.sample()
        if not self.holds:
            return {}
        return {"false_deaths": self.departures - true_departures, "hold_ms": max(self.holds) * 1e3}

    def sample(self) -> None:
        if "EXOSPHERE_HTTP" not in self.server.system.env:
            return
        for port in self.server.ports:
            with self.lock, contextlib.suppress(OSError, http.client.HTTPException):  # The node has ended.
                page = request(self.server, port, "/metrics")
                self.holds.append(total(page, "lock_hold_max_seconds"))
                self.departures += departures(self.pages.get(port, ""), page)
                self.pages[port] = page


@contextlib.contextmanager
def watching(server: Server) -> Iterator[Watch]:
    watch = Watch(server)
    threading.Thread(target=watch.run, daemon=True).start()
    try:
        yield watch
    finally:
        watch.stopped.set()


def departures(before: str, after: str) -> int:
    """Returns how many peers a node has lost between two pages. One that is already back has a new link."""
    earlier = series(before, "link_received_bytes_total")
    renewed = sum(count < earlier.get(peer, 0) for peer, count in series(after, "link_received_bytes_total").items())
    return renewed + max(0, int(total(before, "members") - total(after, "members")))


def drain(server: Server, port: int) -> None:
    node = json.loads(request(server, port, "/api/v1/whoami"))["node"]
    request(server, port, f"/api/v1/nodes/{node}/drain", b"{}")


def read(server: Server, port: int, name: str) -> float:
    return total(request(server, port, "/metrics"), name)


def total(page: str, name: str) -> float:
    return sum(series(page, name).values())


def series(page: str, name: str) -> dict[str, float]:
    """Returns the values of a metric by their labels."""
    return {labels: float(value) for labels, value in re.findall(rf"^exosphere_{name}({{.*}})? (\S+)", page, re.MULTILINE)}


def request(server: Server, port: int, path: str, body: bytes | None = None) -> str:
    """Asks the control API of the node whose clients connect to `port`."""
    url = f"http://127.0.0.1:{server.control_ports[port]}{path}"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    with urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=30) as response:
        return response.read().decode()
