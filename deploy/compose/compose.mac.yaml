# Overrides for Docker Desktop on macOS. All images are available for both Apple silicon and Intel.
#
#     docker compose -f compose.yaml -f compose.mac.yaml up --detach --wait
#
# The host directory $FLURM_DATA is mounted at /data on the compute nodes and the login host.
x-nodes: &nodes ./nodes.mac.toml:/shared/nodes.toml:ro
x-data: &data ${FLURM_DATA:-/tmp}:/data

services:
  ctl-1: { volumes: [*nodes] }
  login: { volumes: [*data] }
  node-1: &node { volumes: [*data], mem_limit: 1536m, shm_size: 512m }
  node-2: *node

  # Docker Desktop does not support rslave mount propagation. The metrics describe its virtual machine, not the Mac.
  node-exporter: { volumes: ["/:/host:ro"] }
