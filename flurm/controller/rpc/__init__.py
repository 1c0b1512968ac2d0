"""Serves the Slurm RPCs that clients and nodes send to the controller.

Start with `dispatch`, which takes a request from authentication to its reply. `acceptor` supplies the requests, and
`routing` and `forwarding` pass them from a follower to the leader.

This package may import the rest of `flurm.controller` and the layers below it, but not `actors`.
"""
