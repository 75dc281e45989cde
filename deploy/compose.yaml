# A cluster of three nodes, with a router at https://localhost:7000 and Redis. For another size, workers or your own
# configuration, use `orchestra deploy generate`. Before the first start, create certificates and a token:
#   orchestra certs dev --out deploy/certs --host node-0 --host node-1 --host node-2
#   echo "API_TOKEN=$(openssl rand -hex 24)" > deploy/.env
# The key must be readable by the image's user: chown 10001 deploy/certs/node.key
# Then: docker compose -f deploy/compose.yaml up --build
name: orchestra

x-service: &service
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: &logging
    driver: json-file
    options: {max-size: 10m, max-file: "5"}

x-health: &health
  interval: 10s
  timeout: 5s
  start_period: 5m

x-node: &node
  <<: *service
  image: orchestra
  build:
    context: ..
    dockerfile: deploy/docker/Dockerfile
  # Slightly longer than the longest drain.
  stop_grace_period: 320s
  command: [node, --config, /etc/orchestra/node.toml]
  # Not readiness: `init` waits for this, and no node is ready before it has run.
  healthcheck: {<<: *health, test: [CMD, orchestra-healthcheck, /health/live]}
  mem_limit: 2g
  tmpfs: [/tmp]

x-environment: &environment
  ORCHESTRA_HTTP: 0.0.0.0:7100
  ORCHESTRA_GRPC: 0.0.0.0:7101
  ORCHESTRA_PEER: 0.0.0.0:7102
  # Peer addresses of all nodes, the same on each.
  ORCHESTRA_JOIN: node-0:7102,node-1:7102,node-2:7102
  ORCHESTRA_LOG_FORMAT: json
  REDIS_URL: redis://redis:6379
  API_TOKEN: ${API_TOKEN:?see the head of this file}

services:
  # Founds the cluster, once. Every node waits for that, or for a node that already belongs to a cluster.
  init:
    <<: *service
    image: orchestra
    command: [cluster, init, --url, "https://node-0:7100", --ca, /etc/orchestra/certs/ca.pem]
    environment: {ORCHESTRA_TOKEN: "${API_TOKEN:?see the head of this file}"}
    volumes: ["./certs/ca.pem:/etc/orchestra/certs/ca.pem:ro"]
    # All of them, so that a node-0 with a new disk finds the others, instead of founding a second cluster.
    depends_on:
      node-0: {condition: service_healthy}
      node-1: {condition: service_healthy}
      node-2: {condition: service_healthy}
    restart: on-failure
    healthcheck: {disable: true}
    mem_limit: 256m
  router:
    <<: *service
    image: orchestra
    command: [router, --config, /etc/orchestra/router.toml]
    # Only the health check reads this.
    environment: {ORCHESTRA_HTTP: "127.0.0.1:7000"}
    ports: ["127.0.0.1:7000:7000"]
    volumes:
      - ./router.toml:/etc/orchestra/router.toml:ro
      - ./certs:/etc/orchestra/certs:ro
    depends_on:
      init: {condition: service_completed_successfully}
    stop_grace_period: 40s
    healthcheck: {<<: *health, test: [CMD, orchestra-healthcheck, /health/ready]}
    mem_limit: 512m
  node-0:
    <<: *node
    environment: {<<: *environment, ORCHESTRA_NAME: node-0, ORCHESTRA_ADVERTISE: node-0}
    ports: ["127.0.0.1:7100:7100", "127.0.0.1:7101:7101"]
    volumes:
      - node-0:/var/lib/orchestra
      - ./node.toml:/etc/orchestra/node.toml:ro
      - ./certs:/etc/orchestra/certs:ro
  node-1:
    <<: *node
    environment: {<<: *environment, ORCHESTRA_NAME: node-1, ORCHESTRA_ADVERTISE: node-1}
    ports: ["127.0.0.1:7200:7100", "127.0.0.1:7201:7101"]
    volumes:
      - node-1:/var/lib/orchestra
      - ./node.toml:/etc/orchestra/node.toml:ro
      - ./certs:/etc/orchestra/certs:ro
  node-2:
    <<: *node
    environment: {<<: *environment, ORCHESTRA_NAME: node-2, ORCHESTRA_ADVERTISE: node-2}
    ports: ["127.0.0.1:7300:7100", "127.0.0.1:7301:7101"]
    volumes:
      - node-2:/var/lib/orchestra
      - ./node.toml:/etc/orchestra/node.toml:ro
      - ./certs:/etc/orchestra/certs:ro
  # Answers of models that all nodes share. They work without it, so none waits for it.
  redis:
    <<: *service
    image: redis:8
    # Without capabilities, the image cannot change to this user by itself.
    user: redis
    command: [redis-server, --save, "", --maxmemory, 256mb, --maxmemory-policy, volatile-lru]
    healthcheck: {<<: *health, test: [CMD, redis-cli, ping]}
    mem_limit: 384m

  # docker compose --profile observability up
  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [observability]
    restart: unless-stopped
    logging: *logging
    mem_limit: 1g
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./observability/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./observability/rules.yml:/etc/prometheus/rules.yml:ro
      - prometheus:/prometheus

  # http://127.0.0.1:3000, read-only and without a password.
  grafana:
    image: grafana/grafana:12.1.0
    profiles: [observability]
    restart: unless-stopped
    logging: *logging
    mem_limit: 512m
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    volumes:
      - ./observability/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./observability/grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana

volumes:
  grafana:
  prometheus:
  node-0:
  node-1:
  node-2:
