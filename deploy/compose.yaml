# A four-node cluster. Start it with `docker compose -f deploy/compose.yaml up --wait`.
# The nodes serve the HTTP API and the dashboard at https://localhost:8001 to https://localhost:8004.
name: chinwag

x-node: &node
  build: ..
  command: [node]
  depends_on:
    setup: { condition: service_completed_successfully }
  restart: on-failure
  read_only: true
  healthcheck:
    test: [CMD, chinwag, cluster, status, --ready]
    interval: 5s

x-environment: &environment
  CHINWAG_SECRET: /etc/chinwag/cluster.secret
  CHINWAG_LISTEN: 0.0.0.0:7001
  CHINWAG_SEED_NODE: a,b,c
  CHINWAG_HTTP: 0.0.0.0:8443
  CHINWAG_HTTP_CERT: /etc/chinwag/http.crt
  CHINWAG_HTTP_KEY: /etc/chinwag/http.key

# Scripts run in the image's build stage, which has a shell and openssl.
x-script: &script
  build: { context: .., target: build }
  working_dir: /etc/chinwag
  volumes: ["secret:/etc/chinwag"]

services:
  # This service creates the cluster secret and a self-signed certificate, unless they exist. A missing secret means that
  # this is the first installation, which the file `init.pending` records until the cluster has been created.
  setup:
    <<: *script
    command:
      - sh
      - -ec
      - |
        if [ ! -e cluster.secret ]; then
          touch init.pending
          /source/target/pgo/chinwag auth secret new --out cluster.secret
        fi
        [ -e http.crt ] || openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /CN=chinwag \
          -addext basicConstraints=critical,CA:FALSE \
          -addext subjectAltName=DNS:localhost,IP:127.0.0.1,DNS:a,DNS:b,DNS:c,DNS:d -keyout http.key -out http.crt
        chown -R 65532:65532 .
  # This service creates the cluster once. Nodes that later start with empty volumes wait, and form no second cluster.
  init:
    <<: *script
    depends_on: [a, b, c]
    command:
      - sh
      - -ec
      - |
        [ -e init.pending ] || exit 0
        /source/target/pgo/chinwag cluster init --connect a
        rm init.pending
        sync .
  a:
    <<: *node
    environment: { <<: *environment, CHINWAG_NAME: a, CHINWAG_ADVERTISE: a }
    ports: ["127.0.0.1:8001:8443"]
    volumes: ["member-a:/data", "secret:/etc/chinwag:ro"]
  b:
    <<: *node
    environment: { <<: *environment, CHINWAG_NAME: b, CHINWAG_ADVERTISE: b }
    ports: ["127.0.0.1:8002:8443"]
    volumes: ["member-b:/data", "secret:/etc/chinwag:ro"]
  c:
    <<: *node
    environment: { <<: *environment, CHINWAG_NAME: c, CHINWAG_ADVERTISE: c }
    ports: ["127.0.0.1:8003:8443"]
    volumes: ["member-c:/data", "secret:/etc/chinwag:ro"]
  d:
    <<: *node
    # Because of this dependency, `up` waits for `init`, and reports its failure.
    depends_on:
      init: { condition: service_completed_successfully }
    environment: { <<: *environment, CHINWAG_NAME: d, CHINWAG_ADVERTISE: d }
    ports: ["127.0.0.1:8004:8443"]
    volumes: ["member-d:/data", "secret:/etc/chinwag:ro"]

volumes: { secret: {}, member-a: {}, member-b: {}, member-c: {}, member-d: {} }
