"""Messages between the controller and node daemons.

Start with `launch` (starting jobs), `control_messages` (terminating and signalling them) and `reports` (registrations
and completions from nodes).

May import `flurm.bridge` and the layers below it, but not `flurm.accounting`.
"""
