# Overrides for Docker Desktop on macOS. All images are available for both Apple silicon and Intel.
#
#     docker compose -f compose.yaml -f compose.mac.yaml up --detach --wait
#
# The host directory $FLURM_DATA is mounted at /data on the compute nodes and the login host.
x-nodes: &nodes ./nodes.mac.conf:/etc/slurm/nodes.conf:ro
x-data: &data ${FLURM_DATA:-/tmp}:/data

services:
  ctl-1: &reader { volumes: [*nodes] }
  ctl-2: *reader
  ctl-3: *reader
  dbd-1: *reader
  dbd-2: *reader
  slurm-exporter: *reader
  login: { volumes: [*nodes, *data] }
  node-1: &node { volumes: [*nodes, *data], mem_limit: 1536m }
  node-2: *node

  # Docker Desktop does not support rslave mount propagation. The metrics describe its virtual machine, not the Mac.
  node-exporter: { volumes: ["/:/host:ro"] }
