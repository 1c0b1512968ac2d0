"""The managed configuration, which the controllers replicate and every host caches.

A managed host has three files, all readable by every user:

    /etc/flurm/flurm.toml   The host's own settings: `host_role`, `state_dir`, name, address and key paths.
    STATE_DIR/cluster.json  The cached cluster settings and controller list (`cache.ClusterConfig`).
    STATE_DIR/slurm.conf    The generated configuration of Slurm's clients.

`flurm.config.load` merges the first two. The host's daemon keeps the last two current: `flurm start` on a controller,
and `flurmd` without options on a node or a login host. A single machine is managed too.

Every cluster without a slurm.conf has stored settings beneath its flurm.toml, at first those of `new_cluster`. If that
file names other hosts itself, nothing distributes settings to them, so `flurm config` does not change any.

`rules` says which keys the cluster settings may contain, and `flurm.app.managed_host` sets up a host.
"""
