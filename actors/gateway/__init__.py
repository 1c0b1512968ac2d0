"""The actors of the gateway (`flurm.controller.gateway`).

`keeper` runs in the controller and starts `server`, which runs in its own OS process, when a client connects.
"""
