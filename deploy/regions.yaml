# Three regions on one machine. Each container is the only host of a region: `orchestra up` runs its router, its node of
# the witness, and a node for the sessions of each region. They replicate over QUIC.
# Before the first start, create certificates and three tokens:
#   orchestra certs dev --out deploy/certs --host eu --host us --host ap
#   for name in API_TOKEN PARTNER_TOKEN WITNESS_TOKEN; do echo "$name=$(openssl rand -hex 24)"; done > deploy/.env
# The key must be readable by the image's user: chown 10001 deploy/certs/node.key
# Then: docker compose -f deploy/regions.yaml up --build
#
# In production, each region has three machines: see world.toml and docs/operate/regions.md.
name: orchestra-regions

x-service: &service
  image: orchestra
  configs: [world.toml]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "5"}

x-cluster-tokens: &cluster-tokens
  ORCHESTRA_PARTNER_TOKEN: ${PARTNER_TOKEN:?see the head of this file}
  ORCHESTRA_WITNESS_TOKEN: ${WITNESS_TOKEN:?see the head of this file}

x-host: &host
  <<: *service
  build:
    context: ..
    dockerfile: deploy/docker/Dockerfile
  init: true
  restart: unless-stopped
  # Slightly longer than `up` waits for the longest drain.
  stop_grace_period: 340s
  environment:
    <<: *cluster-tokens
    API_TOKEN: ${API_TOKEN:?see the head of this file}
    # Only the health check of the image reads this.
    ORCHESTRA_HTTP: 127.0.0.1:7000
  mem_limit: 4g
  tmpfs: [/tmp]

services:
  # Founds the witness and the regions, unless they exist.
  init:
    <<: *service
    command: [regions, init, /world.toml]
    environment: *cluster-tokens
    volumes: ["./certs/ca.pem:/etc/orchestra/certs/ca.pem:ro"]
    depends_on: [eu, us, ap]
    restart: on-failure
    healthcheck: {disable: true}
    mem_limit: 256m
  eu:
    <<: *host
    command: [up, /world.toml, --host, eu]
    ports: ["127.0.0.1:7000:7000"]
    volumes: ["eu:/var/lib/orchestra", "./certs:/etc/orchestra/certs:ro"]
  us:
    <<: *host
    command: [up, /world.toml, --host, us]
    ports: ["127.0.0.1:7010:7000"]
    volumes: ["us:/var/lib/orchestra", "./certs:/etc/orchestra/certs:ro"]
  ap:
    <<: *host
    command: [up, /world.toml, --host, ap]
    ports: ["127.0.0.1:7020:7000"]
    volumes: ["ap:/var/lib/orchestra", "./certs:/etc/orchestra/certs:ro"]

configs:
  world.toml:
    content: |
      [world]
      name = "compose"
      [tls]
      cert = "/etc/orchestra/certs/node.pem"
      key = "/etc/orchestra/certs/node.key"
      ca = "/etc/orchestra/certs/ca.pem"
      [[tokens]]
      tenant = "default"
      admin = true
      token_env = "API_TOKEN"
      [regions.eu]
      number = 1
      hosts = ["eu"]
      [regions.us]
      number = 2
      hosts = ["us"]
      [regions.ap]
      number = 3
      hosts = ["ap"]

volumes:
  eu:
  us:
  ap:
