"""The Python client of Socket.IO sends and gets bytes over each transport. Takes the URL of a node."""

import queue
import sys

import socketio

BYTES = bytes(range(256))

for transports in (["polling"], ["polling", "websocket"], ["websocket"]):
    client = socketio.Client(reconnection=False)
    events = queue.Queue()
    client.on("mirrored", events.put)
    client.on("question", lambda: BYTES)
    client.connect(sys.argv[1], auth={"user": "ana"}, transports=transports, wait_timeout=60)
    assert client.call("echo", {"file": BYTES}) == {"file": BYTES}, transports
    client.emit("mirror", BYTES)
    assert events.get(timeout=60) == BYTES, transports
    assert client.call("ask") == BYTES, transports
    client.disconnect()
