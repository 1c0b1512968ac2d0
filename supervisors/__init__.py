"""The supervision trees of FLURM's daemons, with one supervisor specification (`SPEC`) per module.

Start with the roots: `flurm_sup` (controller), `flurmd_sup` (node daemon) and `flurmdbd_sup` (accounting daemon).

This package may import `actors` and the layers below it. A specification names an actor's class as a string, so that a
restart picks up reloaded code.
"""
