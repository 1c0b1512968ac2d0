"""The actor runtimes: a thread per process (`threads`), a shared thread (`dispatcher`), virtual time (`sim`).

Start with `process` (the message loop) and `system` (names, messaging and spawning), which all runtimes share.
This package may import the rest of `flurm.otp` and the helpers below it.
"""
