#!/usr/bin/env bash
# Runs a command with its own network, mounts and processes: `bash isolated.sh COMMAND...`.
# The network has a loopback and the bridge `hosts`, and no way out. All processes end with the command.

PATH=$PATH:/usr/sbin
ulimit -n hard
exec unshare --map-root-user --net --pid --mount-proc --kill-child bash -ec '
    ip link set lo up
    # Without a MAC address of its own, a bridge changes it when hosts come and go.
    ip link add hosts address 02:00:00:00:00:01 type bridge
    # Chromium cancels its requests when an IPv6 address appears.
    ip link set hosts addrgenmode none
    ip address add 10.57.0.1/24 dev hosts
    ip link set hosts up
    exec "$@"' isolated "$@"
