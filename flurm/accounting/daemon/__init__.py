"""The services of flurmdbd, the accounting daemon that replaces slurmdbd.

Start with `backend`. `update_sender` pushes registry changes to the controllers.

The import rules of `flurm.accounting` apply here too.
"""
