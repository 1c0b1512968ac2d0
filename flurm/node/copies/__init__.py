"""A node's part in the second copies of jobs' files. `actors.flurmd.copies` drives the sending side.

service        the holder: serves the store (`flurm.util.tree_copy`) and decides who may use it
peers          requests from this daemon to holders
"""
