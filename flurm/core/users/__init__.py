"""Users by name on a joined cluster, whose hosts may give one person different uids.

Every uid and gid in the cluster state and in accounting is a *cluster id*, which belongs to a name for good. `rules`
assigns them, and `index` relates them to the ids of each host. docs/decisions/051-user-names.md shows where each is
used.
"""
