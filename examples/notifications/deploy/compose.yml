# Three nodes behind nginx. The secrets come from the file `.env`: see `docs/deployment.md`.
# A plain `docker compose up --build` replaces all nodes at once. That page has the command for a rolling deploy.

name: notifications

x-node: &node
  build:
    context: ../../.. # The top of your project.
    dockerfile: examples/notifications/deploy/Dockerfile
  restart: unless-stopped
  stop_grace_period: 60s # A drain moves the clients within 20 s, and waits up to 50 s for handlers and streams.
  # `up --wait` waits for this check. The image has no curl.
  healthcheck:
    test: ["CMD", "bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/8080 && printf 'GET /healthz HTTP/1.0\\r\\n\\r\\n' >&3 && grep -q '^HTTP/1.. 200' <&3"]
    interval: 2s
    timeout: 5s
    start_period: 5m # A rolling deploy stops at a node that takes longer to become ready.
  environment:
    EXOSPHERE_HTTP: 0.0.0.0:8080
    EXOSPHERE_BIND: 0.0.0.0:5701
    EXOSPHERE_SEEDS: node1:5701,node2:5701,node3:5701
    EXOSPHERE_MIN_NODES: "2" # A majority: a node that reaches no peer does not become ready.
    EXOSPHERE_SECRET: ${EXOSPHERE_SECRET:?set it in .env}
    EXOSPHERE_OTHER_SECRET: ${EXOSPHERE_OTHER_SECRET:-}
    EXOSPHERE_STORE: /data
    EXOSPHERE_LICENSE: ${EXOSPHERE_LICENSE:-} # If your application has licences.
    EXOSPHERE_STANDBY: "true" # Under a licence, wait for a seat instead of exiting.
    EXOSPHERE_CONTROL: 0.0.0.0:7080
    EXOSPHERE_CONTROL_BEHIND_PROXY: "true"
    EXOSPHERE_CONTROL_TOKEN: ${EXOSPHERE_CONTROL_TOKEN:?set it in .env}
    EXOSPHERE_METRICS_TOKEN: ${EXOSPHERE_METRICS_TOKEN:-}
    EXOSPHERE_PUBLISH_TOKEN: ${EXOSPHERE_PUBLISH_TOKEN:?set it in .env}
    EXOSPHERE_PUBLISH_TOPICS: "@user/*,/project/*"

services:
  node1:
    <<: *node
    volumes: ["node1:/data"]
    networks: { default: { ipv4_address: 10.57.0.11 } }
  node2:
    <<: *node
    volumes: ["node2:/data"]
    networks: { default: { ipv4_address: 10.57.0.12 } }
  node3:
    <<: *node
    volumes: ["node3:/data"]
    networks: { default: { ipv4_address: 10.57.0.13 } }
  nginx:
    image: nginx:1.31
    restart: unless-stopped
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    # Add TLS and a real sign-in before you open these to other machines.
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:7080:7080"]

# `nginx.conf` names the nodes by address. If your machine already uses this subnet, change both files.
networks:
  default:
    ipam:
      config: [{ subnet: 10.57.0.0/24, ip_range: 10.57.0.128/25, gateway: 10.57.0.1 }]

volumes:
  node1:
  node2:
  node3:
