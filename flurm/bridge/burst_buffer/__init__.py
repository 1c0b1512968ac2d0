"""Burst buffer translation between clients, the core and the site's burst_buffer.lua.

Start with `directives`, which parses a job's request. `script_calls` builds calls to the script and parses their
results, and `info` serves `scontrol show burst`.

May import `flurm.bridge` and the layers below it, but not `flurm.accounting`.
"""
