"""Two phones that use the client of docs/grpc.md. Bob sends numbered orders, and Ana reads her inbox.

The arguments are their addresses. Bob stops once standard input ends. tests/external/grpc/phone.rs judges the output.
"""

import os
import sys
import threading
from collections.abc import Callable

from phone import Phone


def say(line: str) -> None:
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def start(work: Callable[[], object]) -> threading.Thread:
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread


def print_all(phone: Phone, topic: str) -> None:
    for message in phone.read(topic):
        say(f"read {message.topic} {message.payload}")


def fail(failure: threading.ExceptHookArgs) -> None:
    say(f"failed {failure.exc_value!r}".replace("\n", " "))
    os._exit(1)


def main() -> None:
    threading.excepthook = fail
    ana = Phone(sys.argv[1], "ana")
    bob = Phone(sys.argv[2], "bob")
    inbox = start(lambda: print_all(ana, "@me"))
    start(lambda: print_all(bob, "/orders"))
    while "@me" not in ana.sessions:
        inbox.join(0.01)
    told = start(sys.stdin.read)
    number = 0
    while told.is_alive():
        number += 1
        outcome = bob.send("/orders", str(number))
        say(f"outcome {outcome.headers.get('grpc-status', '0')} {outcome.payload}")
    say("done")
    inbox.join()


main()
