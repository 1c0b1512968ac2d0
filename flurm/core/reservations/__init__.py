"""The state machine rules for reservations.

Start with `updates` for creation, update and deletion. `selection` picks resources, `access` checks which jobs may use
a reservation, and `maintenance` starts and ends reservations.

May import only `flurm.core` and `flurm.util`.
"""
