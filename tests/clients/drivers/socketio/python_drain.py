"""Both Python clients of Socket.IO poll a node that drains, and must connect again.

Takes the URLs of that node and of another one. The clients turn to the second as a load balancer would.
"""

import asyncio
import sys

import socketio

FIRST, SECOND = sys.argv[1:]


async def come_back(client, connect):
    loop = asyncio.get_running_loop()
    connections = asyncio.Queue()
    client.on("connect", lambda: loop.call_soon_threadsafe(connections.put_nowait, None))
    await connect(FIRST, transports=["polling"], wait_timeout=60)
    await connections.get()
    client.connection_url = SECOND
    print("connected", flush=True)
    await asyncio.wait_for(connections.get(), 30)


async def main():
    blocking = socketio.Client(reconnection_delay=0.1, randomization_factor=0)
    awaited = socketio.AsyncClient(reconnection_delay=0.1, randomization_factor=0)
    await asyncio.gather(
        come_back(blocking, lambda *url, **options: asyncio.to_thread(blocking.connect, *url, **options)),
        come_back(awaited, awaited.connect),
    )
    await asyncio.to_thread(blocking.shutdown)
    await awaited.shutdown()


asyncio.run(main())
