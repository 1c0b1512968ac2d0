"""The inputs of a job, which the unpacker (`flurm.client.sync.unpack`) puts into its directory as its user.

placing   waits for each input and puts it in its place
sources   the job that a `--from` names
files     that job's files, from all of its nodes
node_part those of one node, from there or from their copy
"""
