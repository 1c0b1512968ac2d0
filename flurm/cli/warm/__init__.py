"""The warm process, which runs a user's queries and submissions without starting Python for each.

The native launcher (`flurm/client/launcher.c`) starts it and connects to it. `server` accepts the connections and
passes each to a `worker`, which runs one command at a time and talks to the launcher through a `channel`. `peer`
decides who may connect, and `installation` detects a change of release. See docs/decisions/040-warm-client.md.
"""
