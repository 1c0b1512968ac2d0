"""The unpacker: the program that a node runs as a job's user to fill the job's directory. It acts as a client.

unpack             downloads the snapshot, which `flurm.unpacking` writes
newest_files       chooses the files of a later run, among copies and each `live_directory`
restore            puts them into the directory
inputs             waits for each `--data` and `--from`, and puts it in its place
earlier_directory  the files of the job that this one continues
source_files       the files that a `--from` names, from all nodes of their job
node_part          those of one node, from there or from their copy
pinned_parts       the same for a job that has not ended
connecting         a client that outlasts a restart of the node's daemon
"""
