# Three nodes and HAProxy on one machine, for Docker Compose. Build the image "moim" as the Dockerfile says. Then, in this folder:
#
#   mkdir -m 700 secrets secrets/nodes
#   (
#     set -C
#     docker run --rm moim token secret > secrets/nodes/cluster.secret
#     docker run --rm moim token secret > secrets/nodes/jwt.secret
#     docker run --rm moim token admin --role operate --name admin > secrets/admin.token
#     tail -1 secrets/admin.token > secrets/nodes/operators
#   )
#   chmod -R a+rX secrets/nodes
#   docker compose up --wait
#
# The nodes run as user 10001, so secrets/nodes is readable for all, and its parent folder protects it.
#
# Clients connect to port 3000, with tokens that are signed with jwt.secret. The dashboard is at http://127.0.0.1:3101, and asks for
# the first line of admin.token.
#
# Old messages are deleted, unless you add settings for that: see src/docs/operate/containers.md.
#
# The nodes advertise admin addresses that only this machine's own processes reach. So a worker in a container of this file must list
# all three: MOIM_NODES=node1:3100,node2:3100,node3:3100. With one address, the clients of the other two nodes get no worker.
#
# "docker compose up" and "docker compose restart" stop all nodes at once. Deploy a new image or setting one node at a time:
#
#   moim rolling-restart --admin 127.0.0.1:3101,127.0.0.1:3102,127.0.0.1:3103 --admin-token-file secrets/admin.token \
#     --restart 'docker compose up --wait --force-recreate {name}'

x-settings: &settings
  MOIM_AUTH: jwt
  MOIM_JWT_KEYS: /run/secrets/jwt.secret
  # Rooms are private: a user gets those in the token, and those that your backend adds. A lone comma is an empty list.
  MOIM_RIGHTS_ROOMS: ","
  # With this line, nodes don't apply that to a cluster from before 0.6.0, whose rooms may be public. They stop and ask.
  PRIVATE_ROOMS_PRESET: "true"
  MOIM_PEER: 0.0.0.0:3200
  MOIM_JOIN: node1:3200,node2:3200,node3:3200
  MOIM_EXPECT: "3"
  MOIM_CLUSTER_SECRET_FILE: /run/secrets/cluster.secret
  MOIM_ADMIN: 0.0.0.0:3100
  MOIM_ADMIN_TOKENS_FILE: /run/secrets/operators
  # The balancer gets its address from one of these networks. The nodes' client ports are not published.
  MOIM_TRUSTED_PROXIES: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
  # This is enough to move 15,000 clients without haste.
  MOIM_DRAIN_DEADLINE: 90s

# The nodes mount the whole folder. Compose's own "secrets" mount single files, which keep their old content when you replace or delete
# them, so a revoked token would stay valid.
x-secrets: &secrets
  type: bind
  source: ./secrets/nodes
  target: /run/secrets
  read_only: true

x-node: &node
  image: moim
  pull_policy: never
  restart: unless-stopped
  # This is longer than drain.deadline (90 s).
  stop_grace_period: 105s
  read_only: true
  cap_drop: [ALL]
  # The health check asks /readyz instead of the image's /livez, so that --wait returns when the node serves clients. Compose does
  # not replace an unhealthy container.
  healthcheck:
    test: [CMD, moim, probe, --ready]
    interval: 5s
    start_period: 5m

services:
  node1:
    <<: *node
    environment:
      <<: *settings
      MOIM_NAME: node1
      MOIM_ADVERTISE_PEER: node1:3200
      MOIM_ADVERTISE_ADMIN: 127.0.0.1:3101
    ports: ["127.0.0.1:3101:3100"]
    volumes: ["node1:/var/lib/moim", *secrets]
  node2:
    <<: *node
    environment:
      <<: *settings
      MOIM_NAME: node2
      MOIM_ADVERTISE_PEER: node2:3200
      MOIM_ADVERTISE_ADMIN: 127.0.0.1:3102
    ports: ["127.0.0.1:3102:3100"]
    volumes: ["node2:/var/lib/moim", *secrets]
  node3:
    <<: *node
    environment:
      <<: *settings
      MOIM_NAME: node3
      MOIM_ADVERTISE_PEER: node3:3200
      MOIM_ADVERTISE_ADMIN: 127.0.0.1:3103
    ports: ["127.0.0.1:3103:3100"]
    volumes: ["node3:/var/lib/moim", *secrets]
  balancer:
    image: haproxy:3.0
    restart: unless-stopped
    # The image's own signal waits until all clients have left.
    stop_signal: SIGTERM
    ports: ["3000:3000"]
    volumes: ["./compose-haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]

volumes:
  node1:
  node2:
  node3:
