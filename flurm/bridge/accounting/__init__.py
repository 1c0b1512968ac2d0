"""Conversions between Slurm's accounting records and those of the core.

Both the controller's RPC handlers and `flurm.accounting` use them. Start with `to_wire`, which converts registry rows.
`limits`, `tres` and `step_usage` convert limits, TRES strings and measured usage in both directions.

May import `flurm.bridge` and the layers below it, but not `flurm.accounting`.
"""
