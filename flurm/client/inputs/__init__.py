"""The inputs of a job, which the unpacker (`flurm.client.sync.unpack`) puts into its directory as its user.

placing   waits for each input and puts it in its place
sources   the job that a `--from` names
files     that job's files, on its node or in their copy
"""
