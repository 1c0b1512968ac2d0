"""A node's part in data sets, which `actors.flurmd.storage` drives.

A version has two forms. Its two *holders* keep a copy in their store (`flurm.trees`). Any node whose jobs use
it *caches* it as plain files, which it may evict.

    leader   requests to the leader
    holding  the copies in the store, and how a node gets the second one
    cache    the plain files
    metadata the quick check of the plain files before each job
    checksums  the check and repair of the plain files
    service  the handlers of users' requests, which decide who may do what
    disks    the measurement of disks that had no room for a job
"""
