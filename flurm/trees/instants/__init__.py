"""Copies of a directory that programs are writing to.

The guarantee is that each generation is the directory as it was at one instant. Heuristics only choose that instant,
so that it is not in the middle of a save, and never what the generation contains.

    events      what the kernel reports about changes
    open_files  the files that processes have open or mapped for writing, and what each is for
    saves       the pure record of saves, with `series`, and the phases in which an instant may be taken
    activity    what is known about the writes to one directory, from those three
    capture     sets the changed files of one instant aside
    follower    the loop that uses them all

When a run ends, `open_saves` lets a stop wait for its save, and `verdict` says with `checkpoints` whether that was cut.
"""
