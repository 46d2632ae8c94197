"""Measures how many messages a second a backend publishes through `POST /api/v1/publish`.

All calls go to one of two nodes. Each message has a key and about 100 bytes, and counts once both nodes have it. The
messages go to 100 topics that nobody reads. The nodes and this program share the machine.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import re
import statistics
import subprocess
import tempfile
import time
import urllib.parse
from collections.abc import AsyncIterator, Awaitable, Callable

# The number of connections, and of messages in a call.
CASES = [(1, 1), (32, 1), (4, 100)]
MESSAGE = b'{"topic":"/chat/%d","key":"k%d","message":{"text":"' + b"x" * 90 + b'"}}'
NUMBERS = itertools.count()


def start_node(chat: str, folder: str, stack: contextlib.ExitStack) -> str:
    """Starts a node, and returns the URL of its console, which has the token."""
    command = [chat, "--http", "127.0.0.1:0", "--control", "127.0.0.1:0", "--cluster", f"backend-{os.getpid()}", "--secret", f"{folder}/secret"]
    node = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env={**os.environ, "RUST_LOG": "error"}))
    stack.callback(node.kill)
    for line in node.stdout or ():
        if line.startswith("control "):
            return line.split()[1]
    raise RuntimeError("the node has not started")


@contextlib.asynccontextmanager
async def connect(console: str) -> AsyncIterator[Callable[[int], Awaitable[bool]]]:
    """Yields a function that publishes so many messages, and returns whether both nodes have them."""
    url = urllib.parse.urlsplit(console)
    token = urllib.parse.parse_qs(url.query)["token"][0]
    head = f"POST /api/v1/publish HTTP/1.1\r\nHost: {url.netloc}\r\nAuthorization: Bearer {token}\r\n".encode()
    reader, writer = await asyncio.open_connection(url.hostname, url.port)

    async def publish(count: int) -> bool:
        body = b"[%b]" % b",".join(MESSAGE % (number % 100, number) for number in itertools.islice(NUMBERS, count))
        writer.write(b"%bContent-Length: %d\r\n\r\n%b" % (head, len(body), body))
        [length] = re.findall(rb"(?i)content-length: (\d+)", await reader.readuntil(b"\r\n\r\n"))
        answer = json.loads(await reader.readexactly(int(length)))
        if answer.get("status") not in (None, 503):
            raise RuntimeError(answer)
        return answer.get("level") == "replicated"

    with contextlib.closing(writer):
        yield publish


async def wait_for_peer(console: str) -> None:
    async with connect(console) as publish:
        while not await publish(1):
            await asyncio.sleep(0.1)


async def measure(console: str, connections: int, batch: int, seconds: float) -> str:
    """Returns one row of the table."""
    times: list[float] = []
    failed = 0
    began = time.monotonic()

    async def call() -> None:
        nonlocal failed
        async with connect(console) as publish:
            while (sent := time.monotonic()) < began + seconds:
                if await publish(batch):
                    times.append(time.monotonic() - sent)
                else:
                    failed += 1

    await asyncio.gather(*(call() for _ in range(connections)))
    rate = len(times) * batch / (time.monotonic() - began)
    return f"| {connections} | {batch} | {rate:,.0f} | {statistics.median(times) * 1e3:.2f} ms | {failed} |"


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--chat", required=True, help="a release build of the example chat")
    parser.add_argument("--seconds", type=float, default=3, help="the duration of each case")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        console = start_node(arguments.chat, folder, stack)
        start_node(arguments.chat, folder, stack)
        await asyncio.wait_for(wait_for_peer(console), 60)
        print("| connections | messages in a call | messages a second | median call | failed calls |\n|---|---|---|---|---|")
        for connections, batch in CASES:
            print(await measure(console, connections, batch, arguments.seconds), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
