# Four members: `docker compose -f deploy/compose.yaml up --detach`.
name: chinwag

x-member: &member
  build: ..
  command: [node]
  depends_on: [secret]
  # At the first start the secret may be a moment late.
  restart: on-failure
  read_only: true
  healthcheck:
    test: [CMD, chinwag, status, --ready]
    interval: 5s

x-environment: &environment
  CHINWAG_SECRET: /etc/chinwag/cluster.secret
  CHINWAG_LISTEN: 0.0.0.0:7001
  CHINWAG_SEED: a,b,c

services:
  # It leaves a secret that is there as it is.
  secret:
    build: ..
    command: [secret, new, --out, /etc/chinwag/cluster.secret]
    volumes: ["secret:/etc/chinwag"]
  a:
    <<: *member
    environment: { <<: *environment, CHINWAG_NAME: a, CHINWAG_ADVERTISE: a }
    volumes: ["member-a:/data", "secret:/etc/chinwag:ro"]
  b:
    <<: *member
    environment: { <<: *environment, CHINWAG_NAME: b, CHINWAG_ADVERTISE: b }
    volumes: ["member-b:/data", "secret:/etc/chinwag:ro"]
  c:
    <<: *member
    environment: { <<: *environment, CHINWAG_NAME: c, CHINWAG_ADVERTISE: c }
    volumes: ["member-c:/data", "secret:/etc/chinwag:ro"]
  d:
    <<: *member
    environment: { <<: *environment, CHINWAG_NAME: d, CHINWAG_ADVERTISE: d }
    volumes: ["member-d:/data", "secret:/etc/chinwag:ro"]

volumes: { secret: {}, member-a: {}, member-b: {}, member-c: {}, member-d: {} }
