"""The controller's HTTP interfaces: web UI, REST API, metrics, health and the control socket.

Start with `app.py`, which assembles the routes.
"""
