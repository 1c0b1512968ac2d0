# Overrides for a worker in Docker Desktop on macOS. On Apple silicon, the node's architecture is aarch64.
#
#     docker compose -f worker.yaml -f worker.mac.yaml up --detach --wait
services:
  worker:
    hostname: ${FLURM_NODE_NAME:-mac}
    environment: { FLURM_MEMORY: "${FLURM_MEMORY:-3072}", FLURM_FEATURES: "${FLURM_FEATURES:-mac}" }
    mem_limit: ${FLURM_MEMORY:-3072}m # fits into a 4 GiB virtual machine
    volumes: ["${FLURM_DATA:-/tmp}:/data"]
