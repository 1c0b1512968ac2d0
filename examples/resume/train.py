"""Fit a line by gradient descent, with a checkpoint after each epoch. The argument is an epoch's length in seconds."""

import json
import os
import sys
import time
from pathlib import Path

EPOCHS, RATE = 6, 0.05
DATA = [(x / 10, 3 * x / 10 + 1) for x in range(20)]
CHECKPOINT = Path("checkpoint.json")

done, slope, offset = json.loads(CHECKPOINT.read_text()) if CHECKPOINT.exists() else (0, 0.0, 0.0)
print(f"starting on {os.environ.get('SLURMD_NODENAME')} after epoch {done}", flush=True)
for epoch in range(done + 1, EPOCHS + 1):
    for x, y in DATA:
        error = slope * x + offset - y
        slope, offset = slope - RATE * error * x, offset - RATE * error
    time.sleep(float(sys.argv[1]))
    CHECKPOINT.write_text(json.dumps([epoch, slope, offset]))
    print(f"saved epoch {epoch}", flush=True)
print(f"weights: {slope:.9f} {offset:.9f}")
