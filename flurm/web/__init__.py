"""The controller's HTTP interfaces: web UI, REST API, metrics, health and the control socket.

Start with `app.py`, which assembles the routes.

This package may import `flurm.console` and the layers below it, but not `supervisors`, `flurm.app` or `flurm.cli`.
"""
