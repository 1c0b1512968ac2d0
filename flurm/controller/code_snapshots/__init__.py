"""The controller's side of code snapshots (`--sync`), which never enter the Raft log.

A client uploads a snapshot to one gateway and then commits it, which copies it to a majority of the controllers
(`routes`, `replication`). Both run in the gateway's process. `references` is what they ask the controller.
"""
