# Three nodes with TLS: docker compose -f examples/containers/compose.yaml up -d
name: dqlite

x-environment: &environment
  DQLITE_NODE_PEERS: db1:9001,db2:9001,db3:9001
  DQLITE_NODE_CERT: /etc/dqlite/1.crt
  DQLITE_NODE_KEY: /etc/dqlite/1.key
  # Continuous backup, which also needs AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION:
  # DQLITE_NODE_ARCHIVE: s3://BUCKET/PREFIX
  # For commands in the container, such as `dqlite-node status`.
  DQLITE_SERVERS: db1:9001,db2:9001,db3:9001
  DQLITE_CERT: /etc/dqlite/1.crt
  DQLITE_KEY: /etc/dqlite/1.key

x-node: &node
  image: dqlite-node
  pull_policy: never
  depends_on:
    certificate:
      condition: service_completed_successfully
  restart: unless-stopped
  stop_grace_period: 20s
  healthcheck:
    test: [CMD, curl, -fsS, "http://127.0.0.1:9100/readyz"]
    interval: 5s
    start_period: 1m

services:
  # Creates a CA the first time, and renews the nodes' shared certificate each time.
  certificate:
    image: dqlite-node
    pull_policy: build
    build:
      context: ../..
      dockerfile: examples/containers/Dockerfile
    command: [certificate, --dir, /etc/dqlite, db]
    volumes: ["certificates:/etc/dqlite"]
  db1:
    <<: *node
    environment:
      <<: *environment
      DQLITE_NODE_ADDRESS: db1:9001
    volumes: ["db1:/var/lib/dqlite", "certificates:/etc/dqlite:ro"]
  db2:
    <<: *node
    environment:
      <<: *environment
      DQLITE_NODE_ADDRESS: db2:9001
    volumes: ["db2:/var/lib/dqlite", "certificates:/etc/dqlite:ro"]
  db3:
    <<: *node
    environment:
      <<: *environment
      DQLITE_NODE_ADDRESS: db3:9001
    volumes: ["db3:/var/lib/dqlite", "certificates:/etc/dqlite:ro"]

volumes:
  certificates:
  db1:
  db2:
  db3:
