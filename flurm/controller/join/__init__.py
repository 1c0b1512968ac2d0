"""Lets a new node obtain the cluster's MUNGE key using only a join token.

Start with `tokens`, which defines and verifies tokens. `server` hands out the key over TLS on a controller, and
`client` runs on the node.

This package may import the rest of `flurm.controller` and the layers below it, but not `actors`.
"""
