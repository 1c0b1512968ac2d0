# Overrides for Container Station on a QNAP NAS, with lower memory limits. Set FLURM_LISTEN to the address of the NAS
# so that you can open the web interfaces from another machine:
#
#     FLURM_LISTEN=192.0.2.10 docker compose -f compose.yaml -f compose.qnap.yaml up --detach --wait
#
# The shared folder $FLURM_DATA is mounted at /data on the compute nodes and the login host.
x-nodes: &nodes ./nodes.qnap.toml:/shared/nodes.toml:ro
x-data: &data ${FLURM_DATA:-/share/Public}:/data

services:
  ctl-1: &controller { volumes: [*nodes], mem_limit: 512m }
  ctl-2: *controller
  ctl-3: *controller
  login: { volumes: [*data], mem_limit: 512m }
  node-1: &node { volumes: [*data], mem_limit: 1g, shm_size: 256m }
  node-2: *node
  database: { command: [--innodb-buffer-pool-size=32M], mem_limit: 512m }
  prometheus: { mem_limit: 512m }

  # Omit rslave mount propagation, which requires the host's root file system to be a shared mount.
  node-exporter: { volumes: ["/:/host:ro"] }
