"""The server side of the daemons' sockets: Slurm RPC listeners, HTTP servers and credential sockets.

Start with `listener`, which hands complete request frames to handlers, or `credential_socket` for the Unix sockets.

This package may import the rest of `flurm.net` and the layers below it, but not `flurm.controller`.
"""
