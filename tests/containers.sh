#!/usr/bin/env bash
# Builds the shipped Dockerfile, and takes the shipped Compose file through a deploy and a kill: `bash tests/containers.sh`.
# It needs root on Debian. Podman is the engine, in a network of its own that has no way out.
#
# No image is pulled. Stand-ins for the three base images are made with debootstrap, and kept in `target/containers`.
# The proxy's file gets loopback addresses, at which the nodes publish their ports.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

PATH=$PATH:/usr/sbin
home=$PWD/target/containers
deploy=$PWD/examples/notifications/deploy
export CONTAINERS_CONF=$home/containers.conf CONTAINERS_STORAGE_CONF=$home/storage.conf TMPDIR=$home/tmp

install_engine() {
    local packages=(podman runc netavark aardvark-dns iptables iproute2 debootstrap)
    if ! dpkg --status "${packages[@]}" >/dev/null 2>&1; then
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "${packages[@]}" >/dev/null
    fi
    [[ -x $home/compose/bin/docker-compose ]] ||
        micromamba create --quiet --yes --prefix "$home/compose" --channel conda-forge docker-compose >/dev/null
}

# Podman's own defaults for these limits exceed those of some machines.
configure_engine() {
    cat >"$CONTAINERS_CONF" <<EOF
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
tmp_dir = "/run/podman-check/engine"
[network]
network_backend = "netavark"
network_config_dir = "/run/podman-check/networks"
EOF
    cat >"$CONTAINERS_STORAGE_CONF" <<EOF
[storage]
driver = "overlay"
graphroot = "$home/storage"
runroot = "/run/podman-check/storage"
EOF
}

# Makes the file systems of the stand-ins: a minimal Debian, and one that also has nginx and a C compiler.
fetch_debian() {
    local name packages
    for name in slim full; do
        [[ -e $home/$name.tar ]] && continue
        packages=bash
        [[ $name == slim ]] || packages=gcc,libc6-dev,nginx
        rm -rf "${home:?}/$name"
        unshare --mount debootstrap --variant=minbase "--include=$packages" trixie "$home/$name" >/dev/null
        tar --create --directory "$home/$name" --exclude=./var/cache/apt --file "$home/$name.part" .
        mv "$home/$name.part" "$home/$name.tar"
        rm -rf "${home:?}/$name"
    done
}

# The stand-in for Rust has this machine's toolchain. It also has all crates, because the build has no network.
make_images() {
    podman image exists docker.io/library/debian:trixie-slim ||
        podman import --quiet --change ENV=PATH=/usr/local/bin:/usr/bin "$home/slim.tar" docker.io/library/debian:trixie-slim
    podman image exists docker.io/library/nginx:1.31 ||
        podman import --quiet --change ENV=PATH=/usr/sbin:/usr/bin --change 'CMD ["nginx", "-g", "daemon off;"]' \
            "$home/full.tar" docker.io/library/nginx:1.31
    cmp --silent Cargo.lock "$home/rust/Cargo.lock" && return
    mkdir -p "$home/rust/toolchain"
    cp --archive "$(rustc --print sysroot)"/{bin,lib} "$home/rust/toolchain"
    printf '[source.crates-io]\nreplace-with = "own"\n[source.own]\ndirectory = "/crates"\n' >"$home/rust/config.toml"
    podman build --quiet --tag docker.io/library/rust:1.100-trixie --file - "$home/rust" <<EOF
FROM docker.io/library/nginx:1.31
ENV CARGO_HOME=/usr/local/cargo PATH=/usr/local/bin:/usr/bin
COPY toolchain /usr/local
COPY crates /crates
COPY config.toml /usr/local/cargo/
EOF
    cp Cargo.lock "$home/rust"
}

# Lets the Compose file use the image that has been built, and puts the proxy on the loopback.
write_override() {
    sed -E 's/10\.57\.0\.1([1-3]):([78])080/127.0.0.1:\208\1/' "$deploy/nginx.conf" >"$home/nginx.conf"
    local node
    {
        echo "services:"
        for node in 1 2 3; do
            echo "  node$node: { image: localhost/notifications, ports: ['127.0.0.1:808$node:8080', '127.0.0.1:708$node:7080'] }"
        done
        echo "  nginx: { network_mode: host, ports: !reset [], volumes: ['$home/nginx.conf:/etc/nginx/nginx.conf:ro'] }"
    } >"$home/override.yml"
}

# Without systemd, nothing else runs the containers' health checks.
check_health() {
    local container
    while sleep 1; do
        for container in $(podman ps --quiet --filter ancestor=localhost/notifications); do
            podman healthcheck run "$container" >/dev/null 2>&1 || true
        done
    done
}

run_isolated() {
    ip link set lo up
    mount --types tmpfs run /run
    # An interrupted run may have left some.
    podman rm --all --force >/dev/null
    podman volume rm --all --force >/dev/null
    make_images
    podman build --pull=never --file "$deploy/Dockerfile" --tag localhost/notifications .
    podman image prune --force >/dev/null
    podman system service --time 0 unix:///run/podman.sock &
    check_health &
    until [[ -S /run/podman.sock ]]; do sleep 0.1; done
    write_override
    DOCKER_HOST=unix:///run/podman.sock COMPOSE_FILE=$deploy/compose.yml:$home/override.yml \
        node tests/clients/drivers/script/containers.mjs "$home/compose/bin/docker-compose"
}

if [[ ${1:-} == --isolated ]]; then
    run_isolated
    exit
fi
mkdir -p "$TMPDIR" "$home/rust"
install_engine
configure_engine
fetch_debian
cmp --silent Cargo.lock "$home/rust/Cargo.lock" || cargo vendor --quiet --locked "$home/rust/crates" >/dev/null
exec unshare --net --pid --mount-proc --kill-child bash tests/containers.sh --isolated
