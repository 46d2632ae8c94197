"""The Python client of Socket.IO sends and gets bytes over each transport. Takes the URL of a node."""

import queue
import sys

import engineio

import socketio

BYTES = bytes(range(256))


class OrderedEngine(engineio.Client):
    """Handles packets in their order. The stock client starts a thread for each, so bytes can overtake their header."""

    def _trigger_event(self, event, *args, **_):
        return super()._trigger_event(event, *args, run_async=False)


class Client(socketio.Client):
    def _engineio_client_class(self):
        return OrderedEngine


for transports in (["polling"], ["polling", "websocket"], ["websocket"]):
    client = Client(reconnection=False, request_timeout=60)
    events = queue.Queue()
    client.on("mirrored", events.put)
    client.on("question", lambda: BYTES)
    client.connect(sys.argv[1], auth={"user": "ana"}, transports=transports, wait_timeout=60)
    assert client.call("echo", {"file": BYTES}) == {"file": BYTES}, transports
    client.emit("mirror", BYTES)
    assert events.get(timeout=60) == BYTES, transports
    assert client.call("ask") == BYTES, transports
    client.disconnect()
