# A four-node cluster. Start it with `docker compose -f deploy/compose.yaml up --detach`.
name: chinwag

x-node: &node
  build: ..
  command: [node]
  depends_on: [secret]
  # On the first start, a node may exit because the secret has not been written yet.
  restart: on-failure
  read_only: true
  healthcheck:
    test: [CMD, chinwag, cluster, status, --ready]
    interval: 5s

x-environment: &environment
  CHINWAG_SECRET: /etc/chinwag/cluster.secret
  CHINWAG_LISTEN: 0.0.0.0:7001
  CHINWAG_SEED_NODE: a,b,c

services:
  # This service creates the cluster secret. It never overwrites an existing secret.
  secret:
    build: ..
    command: [auth, secret, new, --out, /etc/chinwag/cluster.secret]
    volumes: ["secret:/etc/chinwag"]
  a:
    <<: *node
    environment: { <<: *environment, CHINWAG_NAME: a, CHINWAG_ADVERTISE: a }
    volumes: ["member-a:/data", "secret:/etc/chinwag:ro"]
  b:
    <<: *node
    environment: { <<: *environment, CHINWAG_NAME: b, CHINWAG_ADVERTISE: b }
    volumes: ["member-b:/data", "secret:/etc/chinwag:ro"]
  c:
    <<: *node
    environment: { <<: *environment, CHINWAG_NAME: c, CHINWAG_ADVERTISE: c }
    volumes: ["member-c:/data", "secret:/etc/chinwag:ro"]
  d:
    <<: *node
    environment: { <<: *environment, CHINWAG_NAME: d, CHINWAG_ADVERTISE: d }
    volumes: ["member-d:/data", "secret:/etc/chinwag:ro"]

volumes: { secret: {}, member-a: {}, member-b: {}, member-c: {}, member-d: {} }
