# A whole cluster on one machine: three controllers, accounting with its database, two nodes, a login host, monitoring.
#
#     docker compose up --detach --wait
#     docker compose exec --user user login sbatch --wait --wrap 'srun hostname'
#     ./update                                          # apply new images, one service at a time
#
# To let other machines join as workers, add compose.ports.yaml. See docs/administration/deployment.md.
name: flurm

x-service: &service
  restart: unless-stopped
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options: { max-size: 10m, max-file: "3" }

# FLURM's services have static addresses in /etc/hosts. Docker's DNS drops a container's name while the container is
# replaced, and Slurm's commands would then fail instead of trying the next controller.
x-hosts: &hosts
  ctl-1: 172.30.68.11
  ctl-2: 172.30.68.12
  ctl-3: 172.30.68.13
  dbd-1: 172.30.68.21
  dbd-2: 172.30.68.22
  node-1: 172.30.68.31
  node-2: 172.30.68.32

# `start_interval` would need a newer API than Podman's.
x-check: &check { interval: 5s, timeout: 10s, retries: 6, start_period: 3m }

x-flurm: &flurm
  <<: *service
  image: ${FLURM_IMAGE:-flurm:local}
  pull_policy: never
  init: true
  environment: { FLURM_CONF: /var/lib/flurm/etc/flurm.toml } # written by `flurm init` or `flurm join`
  extra_hosts: *hosts

x-confined: &confined
  read_only: true
  cap_drop: [ALL]
  tmpfs: ["/tmp:mode=1777"]

# ctl-1 creates the cluster, and the other containers join it with tokens that the controllers keep in two volumes.
# Only controllers may mount controller-tokens.
x-controller: &controller
  <<: [*flurm, *confined]
  command: [controller]
  mem_limit: 1g
  stop_grace_period: 30s
  healthcheck: { <<: *check, test: [CMD, flurm-health, controller] }
  depends_on:
    keys: { condition: service_completed_successfully }

x-accounting: &accounting
  <<: [*flurm, *confined]
  command: [accounting]
  mem_limit: 512m
  healthcheck: { <<: *check, test: [CMD, flurm-health, accounting] }
  depends_on:
    database: { condition: service_healthy }

# Compute nodes run as root so that they can start each job as its owner.
x-node: &node
  <<: *flurm
  user: root
  command: [node]
  mem_limit: 2g
  shm_size: 1g # MPI and PyTorch need more than the default of 64 MiB
  healthcheck: { <<: *check, test: [CMD, flurm-health, node] }
  volumes: [../shared:/shared:ro, host-tokens:/join:ro, home:/home]
  depends_on: &controllers
    ctl-1: { condition: service_healthy }
    ctl-2: { condition: service_healthy }
    ctl-3: { condition: service_healthy }

services:
  # Builds the FLURM image, generates the database password if it is missing, and exits.
  keys:
    <<: [*service, *confined]
    image: ${FLURM_IMAGE:-flurm:local}
    build: { context: ../.., dockerfile: deploy/container/Dockerfile }
    command: [keys]
    restart: "no"
    network_mode: none
    mem_limit: 256m
    volumes: [database-key:/keys/database]

  database:
    <<: *service
    image: mariadb:11.8
    hostname: database
    environment:
      MARIADB_DATABASE: flurm
      MARIADB_USER: flurm
      MARIADB_PASSWORD_FILE: /keys/database/password
      MARIADB_RANDOM_ROOT_PASSWORD: "yes"
      MARIADB_ROOT_HOST: localhost
    networks: [database]
    mem_limit: 1g
    stop_grace_period: 1m
    healthcheck: { <<: *check, test: [CMD, healthcheck.sh, --connect, --innodb_initialized] }
    volumes: [database:/var/lib/mysql, database-key:/keys/database:ro]
    depends_on:
      keys: { condition: service_completed_successfully }

  dbd-1:
    <<: *accounting
    hostname: dbd-1
    networks: { cluster: { ipv4_address: 172.30.68.21 }, database: {} }
    volumes: [../shared:/shared:ro, host-tokens:/join:ro, database-key:/keys/database:ro, dbd-1:/var/lib/flurm-dbd]
  dbd-2:
    <<: *accounting
    hostname: dbd-2
    networks: { cluster: { ipv4_address: 172.30.68.22 }, database: {} }
    volumes: [../shared:/shared:ro, host-tokens:/join:ro, database-key:/keys/database:ro, dbd-2:/var/lib/flurm-dbd]
    depends_on: # dbd-1 creates the database tables
      dbd-1: { condition: service_healthy }

  ctl-1:
    <<: *controller
    hostname: ctl-1
    networks: { cluster: { ipv4_address: 172.30.68.11 }, front: {} }
    ports: ["${FLURM_LISTEN:-127.0.0.1}:9091:9090", "${FLURM_LISTEN:-127.0.0.1}:7114:6814"]
    volumes:
      - ../shared:/shared:ro
      - controller-tokens:/join:ro
      - controller-tokens:/tokens/controller-tokens
      - host-tokens:/tokens/host-tokens
      - ctl-1:/var/lib/flurm
  ctl-2:
    <<: *controller
    hostname: ctl-2
    networks: { cluster: { ipv4_address: 172.30.68.12 }, front: {} }
    ports: ["${FLURM_LISTEN:-127.0.0.1}:9092:9090", "${FLURM_LISTEN:-127.0.0.1}:7214:6814"]
    volumes:
      - ../shared:/shared:ro
      - controller-tokens:/join:ro
      - controller-tokens:/tokens/controller-tokens
      - host-tokens:/tokens/host-tokens
      - ctl-2:/var/lib/flurm
  ctl-3:
    <<: *controller
    hostname: ctl-3
    networks: { cluster: { ipv4_address: 172.30.68.13 }, front: {} }
    ports: ["${FLURM_LISTEN:-127.0.0.1}:9093:9090", "${FLURM_LISTEN:-127.0.0.1}:7314:6814"]
    volumes:
      - ../shared:/shared:ro
      - controller-tokens:/join:ro
      - controller-tokens:/tokens/controller-tokens
      - host-tokens:/tokens/host-tokens
      - ctl-3:/var/lib/flurm

  node-1:
    <<: *node
    hostname: node-1
    networks: { cluster: { ipv4_address: 172.30.68.31 } }
  node-2:
    <<: *node
    hostname: node-2
    networks: { cluster: { ipv4_address: 172.30.68.32 } }

  # The login host has Slurm's and FLURM's commands. The Slurm exporter shares its MUNGE socket and slurm.conf.
  login:
    <<: *flurm
    hostname: login
    user: root
    command: [login]
    working_dir: /home/user
    networks: [cluster]
    mem_limit: 1g
    healthcheck: { <<: *check, test: [CMD, flurm-health, login] }
    volumes: [../shared:/shared:ro, host-tokens:/join:ro, home:/home, munge-socket:/run/munge]
    depends_on: *controllers

  # An unmodified third-party Slurm exporter that runs squeue, sinfo and sdiag. It has no access to the MUNGE key.
  slurm-exporter:
    <<: [*service, *confined]
    image: sckyzo/slurm-exporter:1.8.4
    extra_hosts: *hosts
    networks: [cluster]
    mem_limit: 256m
    healthcheck: { <<: *check, test: [CMD, bash, -c, ": < /dev/tcp/127.0.0.1/9341"] }
    environment: { SLURM_CONF: /run/munge/slurm.conf }
    volumes: [munge-socket:/run/munge:ro]
    depends_on:
      login: { condition: service_healthy }

  # Exports CPU, memory and disk metrics of the Docker host.
  node-exporter:
    <<: [*service, *confined]
    image: prom/node-exporter:v1.9.1
    command: [--path.rootfs=/host]
    networks: [cluster]
    mem_limit: 128m
    healthcheck: { <<: *check, test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:9100/"] }
    volumes: ["/:/host:ro,rslave"]

  prometheus:
    <<: [*service, *confined]
    image: prom/prometheus:v3.5.0
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.size=2GB
    networks: [cluster, front]
    ports: ["${FLURM_LISTEN:-127.0.0.1}:9099:9090"]
    mem_limit: 1g
    healthcheck: { <<: *check, test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:9090/-/ready"] }
    volumes: [../prometheus:/etc/prometheus:ro, prometheus:/prometheus]

  # Grafana allows anonymous read-only access. It has no admin account, and therefore no default password.
  grafana:
    <<: [*service, *confined]
    image: grafana/grafana:12.1.1
    environment:
      GF_PATHS_CONFIG: /etc/flurm-grafana/grafana.ini
    networks: [front]
    ports: ["${FLURM_LISTEN:-127.0.0.1}:3000:3000"]
    mem_limit: 512m
    healthcheck: { <<: *check, test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:3000/api/health"] }
    volumes:
      - ../grafana/grafana.ini:/etc/flurm-grafana/grafana.ini:ro
      - ../grafana/datasource.yaml:/etc/grafana/provisioning/datasources/flurm.yaml:ro
      - ../grafana/provider.yaml:/etc/grafana/provisioning/dashboards/flurm.yaml:ro
      - ../grafana/dashboards:/etc/flurm-grafana/dashboards:ro
      - grafana:/var/lib/grafana
    depends_on:
      prometheus: { condition: service_healthy }

# The first two networks are internal, so jobs have no internet access. Published ports use the `front` network.
networks:
  cluster:
    internal: true
    ipam:
      config: [{ subnet: 172.30.68.0/24, ip_range: 172.30.68.128/25 }]
  database:
    internal: true
  front: {}

volumes:
  controller-tokens: {}
  ctl-1: {}
  ctl-2: {}
  ctl-3: {}
  database: {}
  database-key: {}
  dbd-1: {}
  dbd-2: {}
  grafana: {}
  home: {}
  host-tokens: {}
  munge-socket: {}
  prometheus: {}
