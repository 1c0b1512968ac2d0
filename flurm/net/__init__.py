"""Networking shared by daemons and commands: Slurm RPCs over TCP, and MUNGE over its Unix socket.

Start with `rpc`, the client for one request. `transport` decides which connections use TLS. `server`
has the listeners and credential sockets.

This package may import `flurm.storage`, `flurm.config`, `flurm.tls` and the layers below them.
"""
