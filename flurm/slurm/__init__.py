"""Slurm's vocabulary, which clients, controllers and nodes share.

It has the text forms of times, states, TRES, step IDs and array tasks, and the lookup of users. `launch` describes a
step with its environment and file names. `lua` and `spank` load a site's scripts and plugins.

This package may import `flurm.config` and the layers below it. It knows nothing of any daemon or command.
"""
