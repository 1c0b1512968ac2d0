"""A program without libraries that spends a quarter of its time in saves, in the style that its arguments name.

Every byte of a save names its step, so a second run can tell a torn one. It looks for its save as programs do, reports
what it has found, and exits.
"""

import os
import shutil
import signal
import sys
import time
from pathlib import Path

PIECES, PIECE_BYTES, SAVE_S, REST_S = 4, 128 << 10, 1.2, 3.6
style, parts, handler = sys.argv[1], range(int(sys.argv[2])), sys.argv[3]


def report(event, step):
    os.write(1, f"{event} at step {step} at {time.time():.3f}\n".encode())


def write(path, step):
    with open(path, "wb", buffering=0) as file:
        for _ in range(PIECES):
            time.sleep(SAVE_S / PIECES / len(parts))
            file.write(bytes([step]) * PIECE_BYTES)


def save(step):
    report("saving", step)
    directory = {"in-place": "last", "renamed": "unfinished", "numbered": f"checkpoint-{step}"}[style]
    Path(directory).mkdir(exist_ok=True)
    for part in parts:
        write(f"{directory}/{'abc'[part]}.pt", step)
    if style == "renamed":
        Path(directory).rename(f"checkpoint-{step}")
    report("saved", step)
    shutil.rmtree(f"checkpoint-{step - 2}", ignore_errors=True)


def load():
    """Return the step of the newest save, 0 without one, or "torn"."""
    found = [*Path().glob("last")] or sorted(Path().glob("checkpoint-*"), key=lambda path: int(path.name.split("-")[1]))
    if not found:
        return 0
    data = b"".join(path.read_bytes() for path in found[-1].glob("*.pt"))
    return data[0] if data and data == data[:1] * (len(parts) * PIECES * PIECE_BYTES) else "torn"


def train():
    stops = []
    if handler == "finally":
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    elif handler != "none":
        signal.signal(signal.SIGTERM, lambda *_: stops.append(int(handler.removeprefix("exit-"))))
    step = 0
    try:
        while not stops:
            save(step := step + 1)
            time.sleep(REST_S)
    finally:
        save(step + 1)
    sys.exit(stops[0])


report("starting", first_step := load())
if not first_step:
    print(f"pid {os.getpid()}", flush=True)
    train()
