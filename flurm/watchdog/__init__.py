"""Detection of stuck actors and recovery from them, for all three daemons.

Start with `policy`, which decides when an actor is stuck and what to do about it. `monitor` samples the actors and
executes those decisions. The timeouts of FLURM's actors are in `supervisors/stall_rules.py`.

This package may import `flurm.otp` and the layers below it.
"""
