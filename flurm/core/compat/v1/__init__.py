"""Rules of machine version 1 that version 2 changed, by topic. `flurm.core.compat.old_rules` lists them all.

Features that version 2 added with new commands or fields, such as reservations, steps, burst buffers and federation,
need no old rule, because a log of the first release never contains them.

These modules may import the current rules. Only `old_rules` imports them.

Each function has the name of the current rule that it replaces, even where version 1 did nothing.
"""
