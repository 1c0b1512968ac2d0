"""Sends job and node events to the HTTP endpoints in `[[flurm.webhooks]]`.

Start with `delivery`, which queues and retries. `events` derives the events from state changes, and `transport` signs
and posts them.
"""
