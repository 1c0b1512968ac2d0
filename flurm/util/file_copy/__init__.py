"""The two ends of a copy of files between hosts, which `flurm cp` runs on the client and on a node.

A copy is a sequence of pages of bounded size. Neither end keeps any state, and each operation can be repeated, so a
copy continues after a lost connection.

    pages       the format of a page, and its validation
    reading     makes the pages of a source
    writing     stores pages in a destination, without trusting them
    operations  the requests that an end executes

This package may import only `flurm.util`.
"""
