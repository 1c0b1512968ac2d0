"""The reader of a batch job's output, for commands, the Python API, the web UI and notifications.

`parts` works out which range of which file each run wrote, and `sources` gets the bytes of such a file from wherever
they are available. On top of these, `reader` streams the output of all runs, and `tail` finds the last lines.
"""
