# Three nodes on one machine, with the directory `prod` that `raft-node init` writes. See docs/server/compose.md.
name: raft-node

x-container: &container
  image: raft-node:0.5.0
  pull_policy: never
  # Only the owner of the directory `prod` can read its keys.
  user: ${RAFT_USER:?set RAFT_USER to the owner of the directory prod, as UID:GID}
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  command: [raft-node, serve]
  environment:
    RAFT_NODE_CONFIG: /etc/raft-node/node.toml
    # Every user may write in the image's /var/lib/etcd, and so in a new volume that is mounted there.
    RAFT_NODE_DATA_DIR: /var/lib/etcd/data
    RAFT_NODE_METRICS_LISTEN: 0.0.0.0:9464
  restart: unless-stopped
  stop_grace_period: 1m

services:
  node-1:
    <<: *node
    volumes: ["./prod/node-1:/etc/raft-node:ro", "data-1:/var/lib/etcd"]
    ports: ["127.0.0.1:23791:2379", "127.0.0.1:9461:9464"]
  node-2:
    <<: *node
    volumes: ["./prod/node-2:/etc/raft-node:ro", "data-2:/var/lib/etcd"]
    ports: ["127.0.0.1:23792:2379", "127.0.0.1:9462:9464"]
  node-3:
    <<: *node
    volumes: ["./prod/node-3:/etc/raft-node:ro", "data-3:/var/lib/etcd"]
    ports: ["127.0.0.1:23793:2379", "127.0.0.1:9463:9464"]

  # For `docker compose run --rm admin COMMAND`. Its profile keeps it out of `docker compose up`.
  admin:
    <<: *container
    profiles: [admin]
    entrypoint: [raft-node]
    command: [status]
    environment:
      RAFT_CLIENT_CONFIG: /etc/raft-node/client.toml
    volumes: ["./prod/client:/etc/raft-node:ro"]

volumes:
  data-1:
  data-2:
  data-3:
