"""Runs a command, and stops all its processes for 2 s in every 10: `python3 tests/freeze.py COMMAND...`.

A busy or virtual machine does the same to a test, only rarely. So a test that fails here is flaky. Needs Linux.
"""

import ctypes
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

RUNNING_SECONDS = 8
STOPPED_SECONDS = 2
PR_SET_CHILD_SUBREAPER = 36


def main() -> int:
    # Servers that detach themselves remain descendants of this process.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1)
    command = subprocess.Popen(sys.argv[1:])
    due = time.monotonic() + RUNNING_SECONDS
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == command.pid:
            return os.waitstatus_to_exitcode(status)
        if time.monotonic() >= due:
            freeze()
            due = time.monotonic() + RUNNING_SECONDS
        elif pid == 0:
            time.sleep(0.05)


def freeze() -> None:
    """Stops all descendants for a while. One that a test has stopped stays so."""
    seen = {os.getpid()}
    stopped = []
    try:
        # Parents come first, so that none starts, stops or continues a child that was already looked at.
        while children := [pid for pid in processes() if pid not in seen and state_of(pid)[1] in seen]:
            for pid in children:
                seen.add(pid)
                if state_of(pid)[0] != "T":
                    stopped.append(pid)
                    send(pid, signal.SIGSTOP)
        time.sleep(STOPPED_SECONDS)
    finally:
        for pid in reversed(stopped):
            send(pid, signal.SIGCONT)


def processes() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def state_of(pid: int) -> tuple[str, int]:
    """Returns the state and the parent of a process, which may have ended."""
    try:
        state, parent, *_ = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except (OSError, ValueError):
        return "X", 0
    return state.decode(), int(parent)


def send(pid: int, number: signal.Signals) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, number)


if __name__ == "__main__":
    sys.exit(main())
