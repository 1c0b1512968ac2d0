"""The rules for what the nodes' disks hold or lack. The records are in `flurm.core.records.storage`.

data_sets    uploads, versions and their removal
upkeep       which node copies or deletes a version, given its periodic report
full_disks   the nodes that have no room for a user's jobs
"""
